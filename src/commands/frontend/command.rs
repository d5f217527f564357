//! Registers an argh struct as a command. The struct's doc comments are the command's help.
//!
//! A command of etcdctl collects its positional arguments in one undocumented `args`, whose
//! `arg_name` is its synopsis. It checks their number itself, because etcdctl has an error text for
//! each command.

use argh::{ArgsInfo, FromArgs};

use super::flags::CommandLine;
use crate::terminal::CommandError;

/// The parsed arguments of a command.
pub trait Run: ArgsInfo + FromArgs {
    /// Runs the command.
    fn run(self, line: &CommandLine) -> Result<(), CommandError>;
}

/// Declares a command that only selects one of its subcommands, each of which implements [`Run`].
macro_rules! group {
    ($(#[$($attribute:tt)*])* struct $name:ident { $($variant:ident($command:ident)),+ $(,)? }) => {
        #[derive(ArgsInfo, FromArgs)]
        $(#[$($attribute)*])*
        pub struct $name {
            #[argh(subcommand)]
            command: Subcommand,
        }

        #[derive(ArgsInfo, FromArgs)]
        #[argh(subcommand)]
        enum Subcommand {
            $($variant($command)),+
        }

        impl Run for $name {
            fn run(self, line: &CommandLine) -> Result<(), CommandError> {
                match self.command {
                    $(Subcommand::$variant(command) => command.run(line)),+
                }
            }
        }
    };
}
pub(crate) use group;
