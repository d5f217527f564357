//! Shows the state of this board's k3s: to the server for its status page, and to the owner.
//!
//! | Module | Job |
//! |---|---|
//! | `assessment` | Inspects k3s and the volumes, and gathers the findings |
//! | `publication` | Writes the report to the files that the server reads |
//! | `summary` | Words the lines of `k3s status` |
//! | `next_steps` | Prints what the owner should do after a command |

mod assessment;
mod next_steps;
mod publication;
mod summary;

pub use assessment::Assessment;
pub use next_steps::{
    print_findings, print_installer_step, print_problem, print_step_after_replacement,
};
pub use publication::{is_missing, publish};
