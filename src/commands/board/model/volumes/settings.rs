//! The only reader of `restic.env`. No shell and no unit reads that file.
//!
//! A line is empty, a comment, or `NAME=value`, with or without the `export` of restic's manual. A
//! value is literal apart from the quotes around it, because it may be a password. An error never
//! quotes a value, for the same reason.

use std::collections::BTreeMap;

use super::{PASSWORD, SETTINGS};

/// restic's variable for the repository. Unlike a flag, it keeps a URL's password from `ps`.
pub const VARIABLE: &str = "RESTIC_REPOSITORY";
/// restic's other ways to get its password. Backups must carry that, so only [`PASSWORD`] applies.
pub const PASSWORD_VARIABLES: [&str; 3] =
    ["RESTIC_PASSWORD", "RESTIC_PASSWORD_FILE", "RESTIC_PASSWORD_COMMAND"];
/// restic's other way to get its repository.
pub const REPOSITORY_FILE: &str = "RESTIC_REPOSITORY_FILE";
const QUOTES: [char; 2] = ['"', '\''];

/// Returns the variables in `text`. `password` is the board's.
///
/// # Errors
///
/// The first line that would not have the effect that its author expects, with the remedy.
pub fn parse(text: &str, password: Option<&str>) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for (number, line) in (1..).zip(text.trim_prefix('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let exported = line.strip_prefix("export ");
        let setting = exported.unwrap_or(line).split_once('=');
        let Some((name, value)) = setting.filter(|(name, _)| is_name(name.trim())) else {
            return Err(format!("line {number} of {SETTINGS} is no setting: write NAME=value"));
        };
        let name = name.trim();
        let refusal = |why| format!("{name} in {SETTINGS} {why}");
        let value = unquote(value, exported.is_some()).map_err(|why| refusal(why.to_owned()))?;
        match name {
            "RESTIC_PASSWORD" if Some(value) == password => {}
            "RESTIC_PASSWORD_FILE" if value == PASSWORD => {}
            _ if PASSWORD_VARIABLES.contains(&name) => {
                let why =
                    format!("does not apply: put the password in {PASSWORD}, and remove the line");
                return Err(refusal(why));
            }
            REPOSITORY_FILE => return Err(refusal(format!("does not apply: set {VARIABLE}"))),
            _ => _ = variables.insert(name.to_owned(), value.to_owned()),
        }
    }
    Ok(variables)
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// `text` is what follows the equals sign. An exported line was written for a shell.
fn unquote(text: &str, is_exported: bool) -> Result<&str, &'static str> {
    let trimmed = text.trim_start();
    let quote = trimmed.chars().next().filter(|first| QUOTES.contains(first));
    let value = match quote {
        Some(quote) => trimmed[1..].strip_suffix(quote).filter(|value| !value.contains(quote)),
        None if text.contains(" #") || text.contains("\t#") || text.ends_with(QUOTES) => None,
        None => Some(trimmed),
    };
    match value {
        None => Err("has a comment or a stray quote: write only the value, between single quotes"),
        Some(value) if value.contains('\0') => Err("has a null byte: remove that"),
        Some(value) if is_exported && quote != Some('\'') && value.contains(['$', '`']) => Err(
            "has a $ or a `, which only a shell expands: write the value itself, between single quotes",
        ),
        Some(value) => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_literal_and_may_be_exported() {
        let text = "\u{feff}A=a$1\n# export B=no\n  export  C='c $1 # x'\nexport D=\"d=\"\nP=a\\b'c;&\\\nRESTIC_PASSWORD=same";
        let expected = [("A", "a$1"), ("C", "c $1 # x"), ("D", "d="), ("P", "a\\b'c;&\\")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(parse(text, Some("same")), Ok(expected.into()));
    }

    #[test]
    fn line_that_would_not_be_honoured_is_refused_without_its_value() {
        for (line, named) in [
            ("export KEY=$(cat hush)", "KEY"),
            ("export KEY=\"hush\"  # the NAS", "KEY"),
            ("KEY=hush # the NAS", "KEY"),
            ("KEY='hush", "KEY"),
            ("KEY=hush\"", "KEY"),
            ("RESTIC_PASSWORD=hush", "RESTIC_PASSWORD"),
            ("RESTIC_PASSWORD_FILE=/hush", "RESTIC_PASSWORD_FILE"),
            ("RESTIC_PASSWORD_COMMAND=hush", "RESTIC_PASSWORD_COMMAND"),
            ("RESTIC_REPOSITORY_FILE=/hush", "RESTIC_REPOSITORY_FILE"),
            ("\nsource hush", "line 2"),
            ("set hush=1", "line 1"),
        ] {
            let error = parse(line, Some("other")).unwrap_err();
            assert!(error.starts_with(named) && !error.contains("hush"), "{error}");
        }
    }
}
