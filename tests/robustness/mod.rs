//! Malformed input, misbehaving clients, resource limits and the cost of a request.

mod costs;
mod fuzz;
mod hostile;
mod limits;
