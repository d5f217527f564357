//! Looks variables up in the environment.

/// The environment: names and values.
pub type Env = [(String, String)];

/// The value of a variable, or `None` if it is unset or empty.
pub fn get<'a>(env: &'a Env, name: &str) -> Option<&'a str> {
    env.iter()
        .find(|(key, value)| key == name && !value.is_empty())
        .map(|(_, value)| value.as_str())
}
