//! Tests of JWTs.
