//! Fuzzes the reader of `restic.env`. Input: the file's contents.

use bramble_commands::ctl::restic_settings::{PASSWORD_VARIABLES, REPOSITORY_FILE, parse};

pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let variables = match parse(&text, Some("secret")) {
        Ok(variables) => variables,
        Err(why) => {
            return assert!(!why.contains(char::is_control), "a control character in {why:?}");
        }
    };
    for (name, value) in &variables {
        // A process's environment cannot hold these.
        assert!(!name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0'));
        assert!(!PASSWORD_VARIABLES.contains(&&**name) && name != REPOSITORY_FILE);
        assert!(text.contains(value), "{value:?} is not literal");
        if !value.contains('\'') {
            let quoted = parse(&format!("export {name}='{value}'"), None);
            assert_eq!(quoted, Ok([(name.clone(), value.clone())].into()));
        }
    }
}
