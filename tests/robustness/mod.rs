//! Malformed input, misbehaving clients, resource limits and the cost of a request.

mod costs;
pub mod fuzz;
mod hostile;
mod limits;
