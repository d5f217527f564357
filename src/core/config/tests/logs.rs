//! The logging flags.

use super::*;

fn rotating(json: &str) -> Config {
    config_of(&[
        "--log-outputs=a.log",
        "--enable-log-rotation",
        &format!("--log-rotation-config-json={json}"),
    ])
}

#[test]
fn levels_and_outputs_have_several_spellings() {
    for (text, level) in
        [("warning", LevelFilter::Warn), ("WaRn", LevelFilter::Warn), ("Debug", LevelFilter::Debug)]
    {
        assert_eq!(config_of(&["--log-level", text]).log.level, level);
    }
    assert_eq!(
        config_of(&["--log-outputs=file:///a%20b,file://localhost/c"]).log.outputs,
        ["/a b", "/c"]
    );
}

#[test]
fn rotation_settings_are_read_as_in_go() {
    let config = rotating(
        r#"{"MaxSize": 2, "maxage": -1, "maxbackups": 3, "localtime": null, "compress": true, "keep": 1}"#,
    );
    let expected = LogRotation {
        max_bytes: 2 << 20,
        max_age_days: 0,
        max_backups: 3,
        local_time: false,
        compress: true,
    };
    assert_eq!(config.log_rotation, Some(expected));
    assert_eq!(
        notice_fields(&config, "ignoring an unknown key of --log-rotation-config-json"),
        ["keep"]
    );
    assert_eq!(rotating(r#"{"maxsize": 0}"#).log_rotation.unwrap().max_bytes, 100 << 20);
    assert_eq!(config_of(&["--log-rotation-config-json={"]).log_rotation, None);
}

#[test]
fn invalid_rotation_settings_select_the_defaults() {
    for (json, error) in [
        ("{maxsize: 1}", "improperly formatted log rotation config: "),
        ("[]", "invalid log rotation config: expected a JSON object"),
        (
            r#"{"maxbackups": 1, "maxsize": "1"}"#,
            "invalid log rotation config: maxsize must be a positive integer",
        ),
        (r#"{"maxage": 1.5}"#, "invalid log rotation config: maxage must be an integer"),
        (r#"{"compress": 1}"#, "invalid log rotation config: compress must be true or false"),
    ] {
        let config = rotating(json);
        assert_eq!(config.log_rotation, Some(LogRotation::default()), "{json}");
        let errors = notice_fields(
            &config,
            "ignoring --log-rotation-config-json: using the default settings",
        );
        assert!(errors[0].starts_with(error), "{errors:?}");
    }
}
