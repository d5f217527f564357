//! Splits Rust source into the few kinds of token that [`super::literals`] needs.
//!
//! syn would do this too, but as a dependency of the tests it makes Cargo build every procedural
//! macro, and all that use one, a second time.

/// A token. Comments, character literals and white space are dropped.
#[derive(Debug, PartialEq)]
pub enum Token {
    /// The value of a string literal. Of the escapes that name a character, only `\n` is decoded.
    Text(String),
    /// An identifier, a keyword or a number.
    Word(String),
    /// An opening bracket of any kind, and the tokens before its closing one.
    Group(char, Vec<Token>),
    Symbol(char),
}

/// Consumes `source` up to its end, or to a closing bracket that it does not open.
pub fn tokenize(source: &mut &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    while let Some(first) = source.chars().next() {
        let whole = *source;
        *source = &whole[first.len_utf8()..];
        match first {
            '/' if source.starts_with('/') => _ = take_until(source, "\n"),
            '(' | '[' | '{' => tokens.push(Token::Group(first, tokenize(source))),
            ')' | ']' | '}' => break,
            '"' => tokens.push(Token::Text(unescape(source))),
            '\'' if source.starts_with('\\') => {
                *source = &source[2..];
                take_until(source, "'");
            }
            // Any other apostrophe begins a lifetime.
            '\'' if source.chars().nth(1) == Some('\'') => {
                *source = &source[source.ceil_char_boundary(1) + 1..];
            }
            _ if is_in_word(first) => {
                *source = whole.trim_start_matches(is_in_word);
                let word = &whole[..whole.len() - source.len()];
                let is_raw =
                    matches!(word, "r" | "br") && source.trim_start_matches('#').starts_with('"');
                if is_raw {
                    let end = format!("\"{}", take_until(source, "\""));
                    tokens.push(Token::Text(take_until(source, &end).to_owned()));
                } else {
                    tokens.push(Token::Word(word.to_owned()));
                }
            }
            _ if first.is_whitespace() => {}
            _ => tokens.push(Token::Symbol(first)),
        }
    }
    tokens
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Consumes `source` up to and including `end`, and returns what precedes `end`.
fn take_until<'s>(source: &mut &'s str, end: &str) -> &'s str {
    let whole = *source;
    let (before, after) = whole.split_once(end).unwrap_or((whole, ""));
    *source = after;
    before
}

/// Consumes a string literal after its opening quote.
fn unescape(source: &mut &str) -> String {
    let mut text = String::new();
    let mut chars = (*source).chars();
    loop {
        match chars.next().expect("the literal is closed") {
            '"' => break,
            '\\' => match chars.next().expect("the literal is closed") {
                '\n' => chars = chars.as_str().trim_start().chars(),
                'n' => text.push('\n'),
                other => text.push(other),
            },
            other => text.push(other),
        }
    }
    *source = chars.as_str();
    text
}
