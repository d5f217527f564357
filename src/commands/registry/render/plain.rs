//! Decides whether a string needs quotes in YAML. Kubernetes reads YAML 1.1, in which `no` is a
//! boolean and `1_000` a number.

use jiff::civil::Date;

/// The words that mean a boolean, null, a special float or a merge.
const KEYWORDS: &str = "y Y yes Yes YES n N no No NO true True TRUE false False FALSE on On ON off Off OFF ~ null Null NULL \
                        .nan .NaN .NAN .inf .Inf .INF +.inf +.Inf +.INF -.inf -.Inf -.INF <<";

/// Returns whether a parser would take part of an unquoted string for syntax, or trim it.
pub fn has_indicator(text: &str) -> bool {
    match text.as_bytes() {
        [b'-' | b'?']
        | [b'-' | b'?', b' ', ..]
        | [b'-', b'-', b'-', ..]
        | [b'.', b'.', b'.', ..]
        | [.., b' ' | b':'] => true,
        [first, ..] if b" #,[]{}&*!|>'\"%@`".contains(first) => true,
        bytes => bytes.windows(2).any(|pair| matches!(pair, b": " | b" #")),
    }
}

/// Returns whether a parser would read an unquoted string as a value of another type.
pub fn is_typed(text: &str) -> bool {
    match text.as_bytes().first() {
        None => true,
        _ if text.len() <= 5 && KEYWORDS.split(' ').any(|keyword| keyword == text) => true,
        // Go ignores all underscores, except that after a leading dot each must stand between
        // digits.
        Some(b'.') if !underscores_separate_digits(text.as_bytes()) => false,
        Some(b'.' | b'+' | b'-' | b'0'..=b'9') => {
            is_number(&text.replace('_', ""))
                || is_sexagesimal(text)
                || timestamp(text.as_bytes()).is_some()
        }
        Some(_) => false,
    }
}

fn underscores_separate_digits(text: &[u8]) -> bool {
    !text.ends_with(b"_")
        && text
            .windows(3)
            .all(|three| matches!(three, [b'0'..=b'9', b'_', b'0'..=b'9']) || three[1] != b'_')
}

fn without_sign(text: &str) -> &str {
    text.trim_prefix(['+', '-'])
}

fn is_number(text: &str) -> bool {
    let (radix, digits) = match without_sign(text).split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, without_sign(digits)),
        _ => return text.parse::<f64>().is_ok_and(f64::is_finite),
    };
    !digits.starts_with('+') && u64::from_str_radix(digits, radix).is_ok()
}

/// Recognises a number in base 60, such as `1:30` or `190:20:30.15`.
fn is_sexagesimal(text: &str) -> bool {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_');
    let text = without_sign(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole.split_once(':').is_some_and(|(first, rest)| {
        first.as_bytes().first().is_some_and(u8::is_ascii_digit)
            && is_digits(first)
            && is_digits(fraction)
            && rest
                .split(':')
                .all(|part| matches!(part.as_bytes(), [b'0'..=b'9'] | [b'0'..=b'5', b'0'..=b'9']))
    })
}

/// Recognises `2006-1-2`, `2006-1-2 15:4:5.9` and `2006-1-2T15:4:5.9` with a zone. The fraction is
/// optional.
fn timestamp(mut text: &[u8]) -> Option<()> {
    let year = take_number(&mut text, 4..=4, b"-")?;
    let month = take_number(&mut text, 1..=2, b"-")?;
    Date::new(year as i16, month as i8, take_number(&mut text, 1..=2, b"")? as i8).ok()?;
    let Some(separator) = text.split_off_first() else { return Some(()) };
    text = text.trim_ascii_start();
    for (limit, end) in [(24, &b":"[..]), (60, b":"), (60, b"")] {
        take_number(&mut text, 1..=2, end).filter(|number| *number < limit)?;
    }
    if let [b'.' | b',', b'0'..=b'9', ..] = text {
        text = &text[1 + count_digits(&text[1..])..];
    }
    match (separator, text) {
        (b' ', []) | (b'T' | b't', b"Z") => Some(()),
        (b'T' | b't', [b'+' | b'-', b'0'..=b'2', b'0'..=b'9', b':', b'0'..=b'6', b'0'..=b'9']) => {
            Some(())
        }
        _ => None,
    }
}

fn count_digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Removes a number of `length` digits, and then `end`, from the start of `text`.
fn take_number(
    text: &mut &[u8],
    length: std::ops::RangeInclusive<usize>,
    end: &[u8],
) -> Option<i32> {
    let (digits, rest) = text.split_at(count_digits(text));
    *text = rest.strip_prefix(end)?;
    length
        .contains(&digits.len())
        .then(|| digits.iter().fold(0, |sum, digit| sum * 10 + i32::from(digit - b'0')))
}
