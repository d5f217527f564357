//! Parses S3's responses by the local names of their elements. Servers differ in the namespace, and
//! some in the root's name.

use percent_encoding::percent_decode_str;
use xmlparser::{ElementEnd, Reference, Stream, Token, Tokenizer};

/// S3's responses nest four elements deep.
const MAX_DEPTH: usize = 16;

/// One page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The key and size of each object.
    pub objects: Vec<(String, u64)>,
    /// The continuation token, unless this is the last page.
    pub next: Option<String>,
}

/// Parses the response to ListObjectsV2.
pub fn page(text: &str) -> Option<Page> {
    let mut objects = Vec::new();
    let mut key = None;
    let mut size = None;
    let mut next = None;
    let mut is_truncated = None;
    let mut is_url_encoded = false;
    visit(text, &mut |path, value| {
        match path {
            [_, "Contents", "Key"] => key = Some(value),
            [_, "Contents", "Size"] => size = Some(value.trim().parse().ok()?),
            [_, "Contents"] => objects.push((key.take()?, size.take().unwrap_or(0))),
            [_, "IsTruncated"] => is_truncated = Some(value.trim().eq_ignore_ascii_case("true")),
            [_, "NextContinuationToken"] if !value.is_empty() => next = Some(value),
            [_, "EncodingType"] => is_url_encoded = value == "url",
            // A web page must not pass for an empty bucket.
            [root] if !root.starts_with("ListBucket") && !root.starts_with("ListObjects") => {
                return None;
            }
            _ => {}
        }
        Some(())
    })?;
    for (key, _) in objects.iter_mut().filter(|_| is_url_encoded) {
        *key = percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned();
    }
    let next = match is_truncated {
        Some(true) => Some(next?),
        Some(false) => None,
        None => next,
    };
    Some(Page { objects, next })
}

/// Parses the response to CreateMultipartUpload.
pub fn upload_id(text: &str) -> Option<String> {
    let mut id = None;
    visit(text, &mut |path, value| {
        if matches!(path, [_, "UploadId"]) && !value.is_empty() {
            id = Some(value);
        }
        Some(())
    })?;
    id
}

/// Passes each element's path and text to `on_end`, children first. Returns `None` if that does, or
/// if `text` is malformed.
fn visit(text: &str, on_end: &mut dyn FnMut(&[&str], String) -> Option<()>) -> Option<()> {
    let mut path = Vec::new();
    let mut value = String::new();
    for token in Tokenizer::from(text.trim_start()) {
        match token.ok()? {
            Token::ElementStart { .. } if path.len() == MAX_DEPTH => return None,
            Token::ElementStart { local, .. } => {
                path.push(local.as_str());
                value.clear();
            }
            Token::Text { text } => unescape(&text, &mut value)?,
            Token::Cdata { text, .. } => value.push_str(&text),
            Token::ElementEnd { end: ElementEnd::Close(_, local), .. }
                if path.last() != Some(&local.as_str()) =>
            {
                return None;
            }
            Token::ElementEnd { end: ElementEnd::Close(..) | ElementEnd::Empty, .. } => {
                on_end(&path, std::mem::take(&mut value))?;
                path.pop();
                if path.is_empty() {
                    return Some(());
                }
            }
            _ => {}
        }
    }
    None
}

/// Appends `text` to `value`, with its character references resolved.
fn unescape(text: &str, value: &mut String) -> Option<()> {
    let mut stream = Stream::from(text);
    loop {
        value.push_str(&stream.consume_bytes(|_, byte| byte != b'&'));
        if stream.at_end() {
            return Some(());
        }
        let Reference::Char(character) = stream.consume_reference().ok()? else { return None };
        value.push(character);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_and_root_may_differ() {
        for namespace in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
            let listing = |rest| {
                let object = "<Contents>\n <Key>a+%2B&amp;&#98;</Key><Owner><ID/></Owner><Size>7</Size></Contents>";
                page(&format!("<?xml version='1.0'?>\n<ListBucketResult{namespace}>{object}{rest}</ListBucketResult>")).unwrap()
            };
            assert_eq!(
                listing("<EncodingType>url</EncodingType>"),
                Page { objects: vec![("a +&b".into(), 7)], next: None }
            );
            let first = listing("<NextContinuationToken><![CDATA[<]]></NextContinuationToken>");
            assert_eq!(
                first,
                Page { objects: vec![("a+%2B&b".into(), 7)], next: Some("<".into()) }
            );
            let begun = format!(
                "<InitiateMultipartUpload{namespace}><UploadId>1</UploadId></InitiateMultipartUpload>"
            );
            assert_eq!(upload_id(&begun).unwrap(), "1");
        }
    }

    #[test]
    fn incomplete_listing_is_no_listing() {
        let within = |inner: &str| format!("<ListBucketResult>{inner}</ListBucketResult>");
        assert!(page(&within("")).is_some());
        let nested = "<a>".repeat(100) + &"</a>".repeat(100);
        let bad = ["<IsTruncated>true</IsTruncated>", "<Contents/>", "<a></b>", "&other;", &nested]
            .map(within);
        for text in bad.iter().map(String::as_str).chain([
            "",
            "<html/>",
            "<ListAllMyBucketsResult/>",
            "<ListBucketResult>",
        ]) {
            assert_eq!(page(text), None, "{text}");
        }
    }
}
