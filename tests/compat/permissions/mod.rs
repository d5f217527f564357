//! Every method with every kind of caller.
