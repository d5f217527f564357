//! The settings of an S3 bucket: `s3://BUCKET/PREFIX?OPTION=VALUE&...`, completed by the `AWS_*`
//! variables.
//!
//! No error repeats the URL, because a user may have put a key into it.

use std::fmt;
use std::path::{Path, PathBuf};

use super::lossless;
use super::value::Value as _;
use super::variables::{Env, get};

const OPTIONS: [&str; 5] = ["endpoint", "region", "path-style", "ca-file", "credentials-file"];
const DEFAULT_REGION: &str = "us-east-1";
const NO_KEYS_IN_URL: &str =
    "keys belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in a credentials file";

/// A prefix in a bucket, and how to reach it. `Display` gives the URL without its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSettings {
    pub name: String,
    /// The start of every key: empty, or ending with `/`.
    pub prefix: String,
    /// The server's `http` or `https` URL.
    pub endpoint: String,
    pub region: String,
    /// Whether the bucket's name goes into the path of a request instead of its host name.
    pub is_path_style: bool,
    /// The CAs to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    pub keys: KeySource,
}

/// Where the access keys come from. The instance metadata service is never asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    Variables(AccessKeys),
    /// A profile in a file of AWS's format.
    File {
        path: PathBuf,
        profile: String,
    },
    Missing,
}

/// The secrets that sign requests. `Debug` hides them.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKeys {
    pub id: String,
    pub secret: String,
    pub session_token: Option<String>,
}

impl BucketSettings {
    /// Parses `url`. Its options take precedence over the variables in `env`.
    pub fn parse(url: &str, env: &Env) -> Result<BucketSettings, String> {
        let rest = url.strip_prefix("s3://").ok_or("it must start with s3://")?;
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (name, prefix) = split_location(location)?;
        let options = options(query)?;
        let setting = |option, variables: &[&str]| {
            get(&options, option).or_else(|| variables.iter().find_map(|name| get(env, name)))
        };
        let region =
            setting("region", &["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or(DEFAULT_REGION);
        if !is_plain_name(region) {
            return Err(
                "its region may contain only letters, digits and the characters - _ .".into()
            );
        }
        let endpoint = setting("endpoint", &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        // AWS's wildcard certificate does not cover a name with dots, and old names need not be
        // valid in a host name.
        let fits_host_name =
            name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let is_path_style = match setting("path-style", &[]) {
            Some(text) => bool::parse(text).map_err(|_| "its path-style must be true or false")?,
            None => endpoint.is_some() || !fits_host_name,
        };
        Ok(BucketSettings {
            name: name.to_owned(),
            prefix,
            endpoint: endpoint.map_or_else(|| Ok(aws_endpoint(region)), check_endpoint)?,
            region: region.to_owned(),
            is_path_style,
            ca_file: setting("ca-file", &["AWS_CA_BUNDLE"]).map(lossless::path),
            keys: key_source(setting("credentials-file", &[]), env),
        })
    }

    /// The URL with every option that names no file.
    pub fn url(&self) -> String {
        format!(
            "{self}?endpoint={}&region={}&path-style={}",
            self.endpoint, self.region, self.is_path_style
        )
    }
}

/// Splits `BUCKET/PREFIX`, and normalizes the prefix.
fn split_location(location: &str) -> Result<(&str, String), String> {
    let (name, path) = location.split_once('/').unwrap_or((location, ""));
    if !is_plain_name(name) || name.starts_with('.') {
        return Err(format!(
            "s3:// must be followed by a bucket's name; a server goes into ?endpoint=URL, and {NO_KEYS_IN_URL}"
        ));
    }
    let segments = || path.split('/').filter(|segment| !segment.is_empty());
    if segments().any(|segment| matches!(segment, "." | "..") || segment.contains(char::is_control))
    {
        return Err(
            "its prefix must not contain . or .. as a directory, or a control character".into()
        );
    }
    Ok((name, segments().flat_map(|segment| [segment, "/"]).collect()))
}

fn options(query: &str) -> Result<Vec<(String, String)>, String> {
    let parse = |option: &str| match option.split_once('=') {
        Some((name, value)) if OPTIONS.contains(&name) => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!(
            "its options must be NAME=VALUE with one of the names {}; {NO_KEYS_IN_URL}",
            OPTIONS.join(", ")
        )),
    };
    query.split('&').filter(|option| !option.is_empty()).map(parse).collect()
}

fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn aws_endpoint(region: &str) -> String {
    format!(
        "https://s3.{region}.amazonaws.com{}",
        if region.starts_with("cn-") { ".cn" } else { "" }
    )
}

fn check_endpoint(endpoint: &str) -> Result<String, String> {
    let rest = endpoint.strip_prefix("https://").or_else(|| endpoint.strip_prefix("http://"));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]/".contains(&byte);
    match rest {
        Some(rest) if !rest.is_empty() && !rest.starts_with(['/', ':']) && rest.bytes().all(is_allowed) => {
            Ok(endpoint.trim_end_matches('/').to_owned())
        }
        _ => Err("its endpoint (or AWS_ENDPOINT_URL) must be https://HOST[:PORT] or http://HOST[:PORT], without a user".into()),
    }
}

fn key_source(given_file: Option<&str>, env: &Env) -> KeySource {
    let file = |path| KeySource::File {
        path,
        profile: get(env, "AWS_PROFILE").unwrap_or("default").to_owned(),
    };
    if let Some(path) = given_file {
        return file(lossless::path(path));
    }
    if let (Some(id), Some(secret)) =
        (get(env, "AWS_ACCESS_KEY_ID"), get(env, "AWS_SECRET_ACCESS_KEY"))
    {
        let session_token = get(env, "AWS_SESSION_TOKEN").map(str::to_owned);
        return KeySource::Variables(AccessKeys {
            id: id.to_owned(),
            secret: secret.to_owned(),
            session_token,
        });
    }
    let in_home =
        || get(env, "HOME").map(|home| lossless::path(home).join(Path::new(".aws/credentials")));
    get(env, "AWS_SHARED_CREDENTIALS_FILE")
        .map(lossless::path)
        .or_else(in_home)
        .map_or(KeySource::Missing, file)
}

impl fmt::Display for BucketSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.name, self.prefix).trim_end_matches('/'))
    }
}

impl fmt::Debug for AccessKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessKeys").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str, env: &[(&str, &str)]) -> Result<BucketSettings, String> {
        let env: Vec<_> =
            env.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        BucketSettings::parse(url, &env)
    }

    #[test]
    fn aws_is_the_default_and_options_override_variables() {
        let url = |url, env| parse(url, env).unwrap().url();
        assert_eq!(
            url("s3://b", &[]),
            "s3://b?endpoint=https://s3.us-east-1.amazonaws.com&region=us-east-1&path-style=false"
        );
        assert_eq!(
            url("s3://b.c//x/y/", &[("AWS_DEFAULT_REGION", "cn-north-1")]),
            "s3://b.c/x/y?endpoint=https://s3.cn-north-1.amazonaws.com.cn&region=cn-north-1&path-style=true"
        );
        let env = [
            ("AWS_ENDPOINT_URL", "http://all:1/"),
            ("AWS_ENDPOINT_URL_S3", ""),
            ("AWS_REGION", "here"),
        ];
        assert_eq!(
            url("s3://b/x", &env),
            "s3://b/x?endpoint=http://all:1&region=here&path-style=true"
        );
        let given = "s3://b/x?endpoint=https://nas.local&region=there&path-style=false";
        assert_eq!(url(given, &env), given);
    }

    #[test]
    fn keys_are_found_in_order_and_never_shown() {
        let env = [
            ("AWS_ACCESS_KEY_ID", "hush"),
            ("AWS_SECRET_ACCESS_KEY", "hush"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/s"),
            ("HOME", "/h"),
        ];
        let keys = |url, env| parse(url, env).unwrap().keys;
        let file = |path: &str| KeySource::File { path: path.into(), profile: "default".into() };
        assert_eq!(keys("s3://b?credentials-file=/given", &env), file("/given"));
        assert_eq!(format!("{:?}", keys("s3://b", &env)), "Variables(AccessKeys { .. })");
        assert_eq!(keys("s3://b", &env[1..]), file("/s"));
        assert_eq!(keys("s3://b", &env[3..]), file("/h/.aws/credentials"));
        assert_eq!(keys("s3://b", &[]), KeySource::Missing);
    }

    #[test]
    fn bad_urls_are_refused_without_being_repeated() {
        for (url, cause) in [
            ("https://hush", "must start with s3://"),
            ("s3://", "a bucket's name"),
            ("s3://id:hush@b/x", "a bucket's name"),
            ("s3://b/../hush", "its prefix"),
            ("s3://b?secret=hush", "its options"),
            ("s3://b?endpoint=hush:9000", "its endpoint"),
            ("s3://b?endpoint=http://id:hush@nas", "its endpoint"),
            ("s3://b?region=hush/", "its region"),
            ("s3://b?path-style=hush", "true or false"),
        ] {
            let error = parse(url, &[]).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hush"), "{url}: {error}");
        }
    }
}
