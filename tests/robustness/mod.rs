//! Malformed input, misbehaving clients, resource limits and the cost of a request.

mod ageing;
mod costs;
pub mod fuzz;
mod hostile;
mod limits;
