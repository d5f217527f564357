//! Redirects paths with dot segments or doubled slashes to their clean form, as Go's `ServeMux`
//! does before routing.

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};

use super::respond;

/// Returns a redirect to the clean path, or `None` if the path is already clean.
pub fn to_clean_path<B>(request: &Request<B>) -> Option<Response<Bytes>> {
    let path = request.uri().path();
    let clean = clean(path);
    if clean == path || request.method() == Method::CONNECT {
        return None;
    }
    // Go escapes the already escaped path again.
    to_path(request, clean.replace('%', "%25"))
}

/// Returns a redirect to `path` that keeps the query, or `None` if that makes no valid header.
pub fn to_path<B>(request: &Request<B>, path: String) -> Option<Response<Bytes>> {
    let location = match request.uri().query() {
        None | Some("") => path,
        Some(query) => format!("{path}?{query}"),
    };
    let (content_type, body) = match *request.method() {
        Method::GET | Method::HEAD => (Some("text/html; charset=utf-8"), link_to(&location)),
        _ => (None, String::new()),
    };
    let mut response = respond(StatusCode::TEMPORARY_REDIRECT, content_type, body);
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_str(&location).ok()?);
    Some(response)
}

fn link_to(location: &str) -> String {
    let mut escaped = String::new();
    for character in location.chars() {
        match character {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&#34;",
            '\'' => escaped += "&#39;",
            character => escaped.push(character),
        }
    }
    format!("<a href=\"{escaped}\">Temporary Redirect</a>.\n\n")
}

/// Removes empty, `.` and `..` segments. A trailing slash stays.
fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, is) in [
            ("/", "/"),
            ("", "/"),
            ("//", "/"),
            ("//health", "/health"),
            ("/./health", "/health"),
            ("/x/../health", "/health"),
            ("/../../health", "/health"),
            ("/health//", "/health/"),
            ("/health/.", "/health"),
            ("/health/..", "/"),
            ("/...", "/..."),
        ] {
            assert_eq!(clean(path), is, "{path:?}");
        }
    }

    #[test]
    fn only_get_has_a_redirect_body() {
        let fetch = |method: &str, uri: &str| {
            let request = Request::builder().method(method).uri(uri).body(Bytes::new()).unwrap();
            to_clean_path(&request).map(|response| {
                let body = response.body();
                let location = response.headers()[header::LOCATION].to_str().unwrap().to_owned();
                (response.status().as_u16(), location, String::from_utf8(body.to_vec()).unwrap())
            })
        };
        assert_eq!(fetch("GET", "/health?a=1"), None);
        let page = "<a href=\"/health?a=1&amp;b\">Temporary Redirect</a>.\n\n".to_owned();
        assert_eq!(
            fetch("GET", "/x/../health?a=1&b"),
            Some((307, "/health?a=1&b".to_owned(), page))
        );
        assert_eq!(fetch("POST", "//health?"), Some((307, "/health".to_owned(), String::new())));
    }
}
