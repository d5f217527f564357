//! Asks the operator for confirmation.

use std::fmt::Display;
use std::io::{IsTerminal as _, stdin};
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Result, failure};

/// The last line of a dry run.
pub const DRY_RUN: &str = "Dry run: nothing was changed.";
/// The usual remedy if a question finds no terminal.
pub const ADD_YES: &str = "To go ahead, add --yes";
/// Starts the line with a question for an operator on another machine.
pub const RELAYED_QUESTION: &str = "bramble-question ";

static RELAYS_QUESTIONS: AtomicBool = AtomicBool::new(false);

/// Asks all questions through the standard output and input from now on. This process is a part of
/// another machine's command, which has a terminal.
pub fn relay_questions() {
    RELAYS_QUESTIONS.store(true, Ordering::Relaxed);
}

/// Whether a question would reach a terminal.
pub fn has_terminal() -> bool {
    RELAYS_QUESTIONS.load(Ordering::Relaxed) || stdin().is_terminal()
}

/// The flags that decide whether a command carries out its plan.
#[derive(Clone, Copy)]
pub struct Consent {
    pub dry_run: bool,
    pub yes: bool,
}

/// The description of a change, to which the operator agrees before a command acts.
#[derive(Debug, Default)]
pub struct Plan {
    /// The results of the command's inspection, and its planned steps.
    pub lines: Vec<String>,
    /// The consequences to which the operator must agree, one clause each.
    pub risks: Vec<String>,
    pub question: Question,
}

/// When a plan needs an answer.
#[derive(Debug, Default)]
pub enum Question {
    /// If it has risks, unless `--yes` has answered.
    #[default]
    IfRisky,
    /// Only if an operator is there. A script goes ahead without `--yes`.
    IfAttended,
    /// This question is asked, unless `--yes` has answered it.
    Always(String),
    /// This question is asked in spite of `--yes`. The sentence after it is the remedy for a
    /// script.
    DespiteYes(&'static str, &'static str),
}

impl Plan {
    /// A plan of one line.
    pub fn new(line: impl Into<String>) -> Plan {
        Plan { lines: vec![line.into()], ..Plan::default() }
    }

    /// Appends a line.
    pub fn say(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Prints the lines and the risks.
    pub fn print(&self) {
        print_lines("", &self.lines);
        warn(&self.risks);
    }
}

impl Consent {
    /// Prints `plan`, and asks its question. Returns false for a dry run, and fails if the operator
    /// declines.
    pub fn agree(self, plan: &Plan) -> Result<bool> {
        plan.print();
        match &plan.question {
            _ if self.dry_run => println_lossy!("{DRY_RUN}"),
            Question::IfRisky => confirm("Go ahead?", self.yes || plan.risks.is_empty())?,
            Question::IfAttended => confirm("Go ahead?", !self.can_ask())?,
            Question::Always(question) => confirm(question, self.yes)?,
            Question::DespiteYes(question, remedy) => confirm_on_terminal(question, remedy)?,
        }
        Ok(!self.dry_run)
    }

    /// Whether an operator is there to answer questions.
    pub fn can_ask(self) -> bool {
        !self.yes && has_terminal()
    }
}

/// Prints each of `lines` after `prefix`. They may quote stored text.
pub fn print_lines(prefix: &str, lines: impl IntoIterator<Item: Display>) {
    for line in lines {
        println_escaped!("{prefix}{line}");
    }
}

/// Prints each clause as a warning, with a full stop.
pub fn warn(clauses: &[String]) {
    print_lines("Warning: ", clauses.iter().map(|clause| format!("{clause}.")));
}

/// The label of an item in a list to [`choose`] from: `a` to `z`, then `aa`. A number could be
/// taken for part of the item.
pub fn label(index: usize) -> String {
    char::from(b'a' + (index % 26) as u8).to_string().repeat(index / 26 + 1)
}

/// Asks for one of `count` items, and returns its index.
pub fn choose(count: usize) -> Result<usize> {
    let answer = ask(&format!("Which one? [a-{}] ", label(count - 1)))?;
    (0..count)
        .find(|index| label(*index).eq_ignore_ascii_case(&answer))
        .ok_or_else(|| failure("none was chosen").unchanged())
}

/// Asks for any of `count` items, and returns their indexes.
pub fn choose_several(count: usize) -> Result<Vec<usize>> {
    let answer =
        ask(&format!("Which ones? [a-{}, several with spaces, or all] ", label(count - 1)))?
            .to_ascii_lowercase();
    let words = Vec::from_iter(answer.split([' ', ',']).filter(|word| !word.is_empty()));
    let chosen = Vec::from_iter(
        (0..count).filter(|index| words == ["all"] || words.contains(&label(*index).as_str())),
    );
    if chosen.len() < words.len().max(1) {
        return Err(failure("the answer is no list of those letters").unchanged());
    }
    Ok(chosen)
}

/// Asks `question` on the terminal, unless `yes` has answered it. Fails unless the answer is yes.
fn confirm(question: &str, yes: bool) -> Result<()> {
    if yes { Ok(()) } else { confirm_on_terminal(question, ADD_YES) }
}

/// Asks `question` on the terminal, and fails unless the answer is yes. Without a terminal, the
/// error names `remedy`.
fn confirm_on_terminal(question: &str, remedy: &str) -> Result<()> {
    if !has_terminal() {
        return Err(failure("there is no terminal on which to confirm this")
            .unchanged()
            .remedy(remedy));
    }
    if is_confirmed(question)? { Ok(()) } else { Err(failure("not confirmed").unchanged()) }
}

/// Asks `question`, and returns whether the answer is yes.
pub fn is_confirmed(question: &str) -> Result<bool> {
    Ok(matches!(ask(&format!("{question} [y/N] "))?.to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Prints `prompt`, and returns the trimmed answer. It is empty at the end of the input.
pub fn ask(prompt: &str) -> Result<String> {
    if RELAYS_QUESTIONS.load(Ordering::Relaxed) {
        println_lossy!("\n{RELAYED_QUESTION}{prompt}");
    } else {
        // Without the prompt, the answer still decides.
        _ = std::io::Write::write_all(&mut std::io::stderr(), prompt.as_bytes());
    }
    let mut answer = String::new();
    stdin()
        .read_line(&mut answer)
        .map_err(|error| failure(format!("cannot read the answer: {error}")))?;
    Ok(answer.trim().to_owned())
}
