//! Mutation testing: checks that tests fail when the code is broken.

mod guards;
