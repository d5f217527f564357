//! Checks that every relative link in the documentation leads to a file, and to one of its
//! headings.

use std::fs;
use std::path::{Path, PathBuf};

use tidy::root;

/// The directories whose Markdown files are checked.
const DIRECTORIES: [&str; 6] =
    [".", "cross", "docs", "docs/internals", "tests/bench", "tests/compat/fixtures"];

/// Lower bound on the number of links, to detect pages that are silently not read.
const MIN_LINKS: usize = 500;

fn pages() -> Vec<PathBuf> {
    let entries = DIRECTORIES.iter().flat_map(|dir| fs::read_dir(root().join(dir)).unwrap());
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "md"))
        .collect()
}

/// The text of a page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// The targets of the relative links and images in `text`.
fn targets(text: &str) -> impl Iterator<Item = &str> {
    let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let images = text.split("<img src=\"").skip(1).filter_map(|rest| rest.split('"').next());
    links.chain(images).filter(|target| !target.contains("://"))
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|&c| c.is_alphanumeric() || c == '-' || c == '_').collect()
}

fn resolves(page: &Path, target: &str) -> bool {
    let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let has_heading =
        || prose(&path).lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
    path.exists() && (fragment.is_empty() || has_heading())
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut count = 0;
    let mut broken = Vec::new();
    for page in pages() {
        for target in targets(&prose(&page)) {
            count += 1;
            if !resolves(&page, target) {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(count >= MIN_LINKS, "found only {count} links, expected at least {MIN_LINKS}");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// The package has the manual, but neither the source nor the tests.
#[test]
fn users_pages_link_to_no_source() {
    let is_users = |page: &PathBuf| {
        page.parent() == Some(&root().join("docs")) || *page == root().join("./README.md")
    };
    let is_source = |target: &&str| {
        ["src/", "tests/"].iter().any(|dir| target.trim_start_matches("../").starts_with(dir))
    };
    let pages = Vec::from_iter(pages().into_iter().filter(is_users));
    assert!(pages.iter().any(|page| page.ends_with("README.md")), "{pages:?}");
    for page in pages {
        assert_eq!(targets(&prose(&page)).find(is_source), None, "in {}", page.display());
    }
}

#[test]
fn missing_files_and_headings_are_detected() {
    let readme = root().join("README.md");
    assert!(resolves(&readme, "#bramble"));
    assert!(!resolves(&readme, "#missing"));
    assert!(!resolves(&readme, "missing.md"));
}
