//! Tests of the auth state and of simple tokens.
