//! Wraps prose at the terminal's width. A command stays on one line, because each part of a pasted
//! one would run by itself.

use std::os::fd::AsFd;

/// The width of the labels in a status, and so the indentation of its continued lines.
pub const LABEL_WIDTH: usize = 10;
/// A narrower terminal wraps by itself. One without a size reports 0.
const MIN_WIDTH: usize = 40;
/// Longer lines are hard to read on any terminal.
const MAX_WIDTH: usize = 120;
/// Outside backticks, each of these words begins a command that ends with the line.
const COMMAND_STARTS: [&str; 9] =
    ["run:", "Run:", "sudo", "bramble", "curl", "ssh", "scp", "kubectl", "systemctl"];

/// Wraps `text` if `stream` is a terminal. Continued lines get `indent` spaces.
pub fn wrap_for(stream: impl AsFd, text: &str, indent: usize) -> String {
    match rustix::termios::tcgetwinsize(stream).map(|size| usize::from(size.ws_col)) {
        Ok(width @ MIN_WIDTH..) => {
            Vec::from_iter(text.split('\n').map(|line| wrap(line, width.min(MAX_WIDTH), indent)))
                .join("\n")
        }
        _ => text.to_owned(),
    }
}

fn wrap(line: &str, width: usize, indent: usize) -> String {
    let mut wrapped = String::new();
    let mut column = 0;
    let mut has_word = false;
    for piece in pieces(line) {
        let visible = piece.trim_end().chars().count();
        if has_word && visible > 0 && column + visible > width {
            wrapped = format!("{}\n{:indent$}", wrapped.trim_end(), "");
            column = indent;
        }
        wrapped.push_str(piece);
        column += piece.chars().count();
        has_word |= visible > 0;
    }
    wrapped
}

/// The parts between which a line may break, each with the space after it.
fn pieces(line: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut end = 0;
    let mut is_quoted = false;
    for word in line.split_inclusive(' ') {
        if !is_quoted && COMMAND_STARTS.contains(&word.trim_end()) {
            break;
        }
        end += word.len();
        is_quoted ^= word.matches('`').count() % 2 == 1;
        if !is_quoted {
            pieces.push(&line[start..end]);
            start = end;
        }
    }
    pieces.push(&line[start..]);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_breaks_and_commands_do_not() {
        for (line, expected) in [
            ("", ""),
            ("note    twenty wide.", "note    twenty wide."),
            (
                "- Only root can use the störe at all, ever.",
                "- Only root can use\n  the störe at all,\n  ever.",
            ),
            (
                "To go back: sudo bramble k3s leave --yes",
                "To go back:\n  sudo bramble k3s leave --yes",
            ),
            (
                "Try `sudo bramble status -w json`, or not",
                "Try\n  `sudo bramble status -w json`,\n  or not",
            ),
            ("    run: df -h /var/lib/bramble", "    run: df -h /var/lib/bramble"),
        ] {
            assert_eq!(wrap(line, 20, 2), expected);
        }
    }
}
