//! All black-box tests, in one target so that they link once.

mod compat;
mod durability;
mod e2e;
mod golden;
mod mutation;
mod robustness;
mod support;
