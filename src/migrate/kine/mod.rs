//! Converts kine's SQLite file.
