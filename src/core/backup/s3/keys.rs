//! Finds the access keys, in variables or in AWS's credentials file.

use std::io::ErrorKind;

use crate::config::{AccessKeys, KeySource};
use crate::text_file;

const REMEDY: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add credentials-file=FILE to the URL's options";

/// Returns the keys. The error quotes nothing from the file.
pub fn load(source: &KeySource) -> Result<AccessKeys, String> {
    let (path, profile) = match source {
        KeySource::Variables(keys) => return Ok(keys.clone()),
        KeySource::File { path, profile } => (path, profile),
        KeySource::Missing => return Err(format!("there are no access keys: {REMEDY}")),
    };
    let shown = path.display();
    let text = text_file::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => {
            format!("there are no access keys, and {shown} does not exist: {REMEDY}")
        }
        _ => format!("cannot read the access keys in {shown}: {error}"),
    })?;
    parse(&text, profile).ok_or_else(|| {
        format!("{shown} needs aws_access_key_id and aws_secret_access_key below [{profile}]")
    })
}

fn parse(text: &str, profile: &str) -> Option<AccessKeys> {
    let header = |line: &str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim() == profile);
    let section = text.lines().map(str::trim).skip_while(|line| header(line) != Some(true)).skip(1);
    let settings = section
        .take_while(|line| header(line).is_none())
        .filter_map(|line| line.split_once(['=', ':']));
    let value = |wanted: &str| {
        let (_, value) =
            settings.clone().find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        value.split_whitespace().next().map(str::to_owned)
    };
    Some(AccessKeys {
        id: value("aws_access_key_id")?,
        secret: value("aws_secret_access_key")?,
        session_token: value("aws_session_token"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_from_one_profile() {
        let text = "[half]\naws_access_key_id=h\n\n[default] # main\r\n# aws_access_key_id = old\nAWS_ACCESS_KEY_ID = a\r\n\
                    aws_secret_access_key = b/c= ; note\n[ other ]\naws_access_key_id=d\naws_secret_access_key=e\naws_session_token=f==";
        let keys =
            |profile| parse(text, profile).map(|keys| (keys.id, keys.secret, keys.session_token));
        assert_eq!(keys("default"), Some(("a".into(), "b/c=".into(), None)));
        assert_eq!(keys("other"), Some(("d".into(), "e".into(), Some("f==".into()))));
        assert_eq!((keys("half"), keys("missing")), (None, None));
    }

    #[test]
    fn byte_order_mark_and_colons_are_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}[default] \naws_access_key_id: a= \naws_secret_access_key = b:c\t\n";
        std::fs::write(&file, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)))
            .unwrap();
        let keys =
            load(&KeySource::File { path: file.path().into(), profile: "default".into() }).unwrap();
        assert_eq!([keys.id, keys.secret], ["a=", "b:c"]);
    }
}
