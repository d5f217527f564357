//! Parses callgrind's output into costs by function and file, and allocations by caller. See
//! "Callgrind Format Specification" in the valgrind manual.

use std::collections::{BTreeMap, HashMap};

use regex_lite::Regex;

/// The origin of some instructions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The source file below `src/core/`, or the name of the library.
    pub file: String,
    /// The function that the instructions were compiled or inlined into.
    pub function: String,
}

impl Location {
    /// The top-level module or the library.
    pub fn module(&self) -> String {
        match self.file.split_once('/') {
            Some((module, _)) => format!("{module}/"),
            None => self.file.clone(),
        }
    }
}

/// The counts of one run.
#[derive(Debug, Default)]
pub struct Profile {
    /// Instructions by origin.
    pub instructions: BTreeMap<Location, i64>,
    /// Calls that allocate or reallocate, by caller.
    pub allocations: BTreeMap<String, i64>,
}

const MALLOC: &str = "malloc";
const C_ALLOCATORS: [&str; 5] = ["malloc", "calloc", "realloc", "posix_memalign", "aligned_alloc"];
/// The entry points of the static build's global allocator. Which of them remain depends on
/// inlining.
const RUST_ALLOCATORS: [&str; 5] = [
    "GlobalAlloc>::alloc",
    "GlobalAlloc>::realloc",
    "__rust_alloc",
    "__rust_alloc_zeroed",
    "__rust_realloc",
];

fn is_allocator(function: &str) -> bool {
    C_ALLOCATORS.contains(&function) || RUST_ALLOCATORS.iter().any(|name| function.ends_with(name))
}

impl Profile {
    /// Parses the contents of a callgrind output file.
    pub fn read(text: &str) -> Profile {
        let mut profile = Profile::default();
        let mut files = Names::default();
        let mut functions = Names::default();
        let mut file = 0;
        let mut function = 0;
        let mut callee = 0;
        // The line after `calls=` is the callee's inclusive cost, which is also listed under the
        // callee.
        let mut calls = None;
        let mut costs: HashMap<(u32, u32), i64> = HashMap::new();
        for line in text.lines() {
            match line.split_once('=') {
                Some(("fl" | "fi" | "fe", name)) => file = files.number(name),
                Some(("cfi" | "cfl", name)) => _ = files.number(name),
                Some(("fn", name)) => function = functions.number(name),
                Some(("cfn", name)) => callee = functions.number(name),
                Some(("calls", count)) => {
                    calls = count.split(' ').next().and_then(|count| count.parse::<i64>().ok())
                }
                _ if line
                    .starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) =>
                {
                    match calls.take() {
                        Some(calls)
                            if is_allocator(functions.name(callee))
                                && !is_allocator(functions.name(function)) =>
                        {
                            *profile
                                .allocations
                                .entry(short(functions.name(function)))
                                .or_default() += calls;
                        }
                        Some(_) => {}
                        None => {
                            let cost =
                                line.split(' ').nth(1).and_then(|cost| cost.parse::<i64>().ok());
                            *costs.entry((file, function)).or_default() +=
                                cost.expect("a line has one cost");
                        }
                    }
                }
                _ => {}
            }
        }
        for ((file, function), cost) in costs {
            let file = origin(files.name(file));
            // Merge malloc's internal functions, which mean little separately.
            let function = if file == MALLOC {
                "malloc and free".to_owned()
            } else {
                short(functions.name(function))
            };
            let location = Location { file, function };
            *profile.instructions.entry(location).or_default() += cost;
        }
        profile
    }
}

/// Callgrind's name compression: a name is defined once as `(7) name`, and is `(7)` afterwards.
#[derive(Default)]
struct Names(HashMap<u32, String>);

impl Names {
    fn number(&mut self, text: &str) -> u32 {
        let (number, name) =
            text.trim_start_matches('(').split_once(')').expect("names are compressed");
        let number = number.parse().expect("a number");
        if !name.is_empty() {
            self.0.insert(number, name.trim_start().to_owned());
        }
        number
    }

    fn name(&self, number: u32) -> &str {
        self.0.get(&number).map_or("?", String::as_str)
    }
}

/// Maps a source path to a file below `src/core/` or to the name of a library.
fn origin(path: &str) -> String {
    let dependency = Regex::new(r"/registry/src/[^/]+/([A-Za-z0-9_-]+?)-\d").unwrap();
    let ours =
        Regex::new(&format!(r"^(?:{}/|bramble/)?src/(?:core/)?(.+)$", tidy::root().display()))
            .unwrap();
    let file = path.rsplit('/').next().unwrap_or_default();
    if path.contains("/dlmalloc-") || path.contains("src/core/host/heap") {
        MALLOC.to_owned()
    } else if let Some(found) = dependency.captures(path) {
        found[1].to_owned()
    } else if let Some(found) = ours.captures(path) {
        found[1].to_owned()
    } else if path.contains("/rustc/") || path.contains("/library/") {
        "std".to_owned()
    } else if file.contains("malloc") || file.contains("arena") {
        MALLOC.to_owned()
    } else if file.starts_with("mem") {
        "memcpy and similar".to_owned()
    } else if path.contains("/out/") {
        "pb/".to_owned() + file
    } else {
        "libc".to_owned()
    }
}

/// Strips the hash and generics from a function name. For other crates, keeps only the end of the
/// path.
fn short(name: &str) -> String {
    let name = Regex::new(r"::h[0-9a-f]{16}")
        .unwrap()
        .replace_all(name, "")
        .replace("{{closure}}", "{closure}");
    let path = without_generics(&name);
    if let Some(ours) = path.strip_prefix("bramble_core::") {
        return ours.to_owned();
    }
    let words: Vec<&str> = path.split("::").collect();
    let named = words.iter().rposition(|word| !word.starts_with('{')).unwrap_or(0);
    words[named.saturating_sub(1)..].join("::")
}

/// `a::B<C>::d::<E>` is `a::B::d`; `<a::B as c::D>::e` is `a::B::e`, and so is `a::<impl a::B>::e`.
fn without_generics(name: &str) -> String {
    let mut path = String::new();
    let mut rest = name;
    while let Some(start) = rest.find('<') {
        let end = closing(&rest[start..]).map_or(rest.len(), |length| start + length);
        let inside = rest[start..end].trim_start_matches('<').trim_end_matches('>');
        path += rest[..start].trim_end_matches("::");
        if path.is_empty() || inside.starts_with("impl ") {
            let subject =
                inside.trim_start_matches("impl ").split(" as ").next().unwrap_or_default();
            path = without_generics(subject);
        }
        rest = &rest[end..];
    }
    path + rest
}

/// The length of the angle-bracketed group that `text` starts with. The `>` of `->` is not a
/// bracket.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0;
    let mut last = ' ';
    for (at, sign) in text.char_indices() {
        match sign {
            '<' => depth += 1,
            '>' if last != '-' => depth -= 1,
            _ => {}
        }
        last = sign;
        if depth == 0 {
            return Some(at + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclusive_costs_and_allocations_are_parsed() {
        let text = "events: Ir\n\nfl=(1) /rustc/1/library/core/a.rs\nfn=(1) bramble_core::x::y::h0123456789abcdef\n10 5\n+3 7\ncfn=(2) malloc\n\
                    calls=3 20 \n* 900\nfi=(2) src/core/wal/mod.rs\n12 1\nfe=(1)\n* 2\n\nfn=(2)\n20 900\n";
        let profile = Profile::read(text);
        let location = |file: &str, function: &str| Location {
            file: file.to_owned(),
            function: function.to_owned(),
        };
        let expected = [
            (location("std", "malloc"), 900),
            (location("std", "x::y"), 14),
            (location("wal/mod.rs", "x::y"), 1),
        ];
        assert_eq!(profile.instructions, expected.into());
        assert_eq!(profile.allocations, [("x::y".to_owned(), 3)].into());
    }

    #[test]
    fn function_names_are_shortened() {
        for (long, expected) in [
            (
                "bramble_core::rpc::http2::Connection<A,F>::turn::h00112233445566aa",
                "rpc::http2::Connection::turn",
            ),
            (
                "<bramble_core::pb::Range as prost::message::Message>::encode_raw",
                "pb::Range::encode_raw",
            ),
            (
                "bramble_core::http2::sending::<impl bramble_core::http2::Connection<H>>::send",
                "http2::Connection::send",
            ),
            ("alloc::collections::btree::map::BTreeMap<K,V,A>::insert", "BTreeMap::insert"),
            ("<core::iter::Map<I,F> as core::iter::Iterator>::fold", "Map::fold"),
            (
                "core::ops::function::FnOnce::call_once{{vtable.shim}}",
                "FnOnce::call_once{{vtable.shim}}",
            ),
            ("async_executor::Executor::run::{{closure}}", "Executor::run::{closure}"),
            (
                "<bramble_core::mvcc::Index>::range::<[u8]>::{closure#0}",
                "mvcc::Index::range::{closure#0}",
            ),
            ("_int_malloc", "_int_malloc"),
        ] {
            assert_eq!(short(long), expected);
        }
    }
}
