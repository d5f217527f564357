//! Checks the module structure that the packages' `lib.rs` files describe, by reading the product's
//! source.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Modules that hold only re-exports or test helpers. They may use any module, and any module may
/// use them.
const EXEMPT: &[&str] = &["lib", "testing"];

/// The sans-I/O modules, which leave time, randomness and I/O to their callers.
const PURE: &[&str] = &["raft", "lease", "auth", "http2", "grpc"];
const IMPURE: &[&str] = &[
    "std::fs",
    "std::net",
    "std::thread",
    "Instant::now",
    "SystemTime",
    "async fn",
    "smol::",
    "rand::",
    "std::env",
];

/// Layer boundaries that no edit of the map may open, directly or through another module.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("rpc", &["api", "server", "mvcc", "raft", "pb"]),
    ("client", &["rpc", "api", "server"]),
    ("server", &["rpc", "api"]),
    ("api", &["migrate"]),
];

/// Stands for the root package's `cli`, which is above the map.
const ROOT: &str = "main";

/// For each module, the modules that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// A product source file.
struct Source {
    file: PathBuf,
    /// The module path, such as `["rpc", "conn", "http2"]`.
    module: Vec<String>,
    /// The text without comment lines and without the inline `tests` module.
    code: String,
}

/// The directories of the packages that have a module map. Their modules have distinct names.
fn packages() -> [PathBuf; 2] {
    ["src/commands", "src/core"].map(|dir| tidy::root().join(dir))
}

/// All product files, except those of the [`EXEMPT`] modules.
fn sources() -> Vec<Source> {
    let mut sources = Vec::new();
    for package in packages() {
        collect(&package, &[], &mut sources);
    }
    collect(&tidy::root().join("src/cli"), &[ROOT.to_owned()], &mut sources);
    sources.retain(|source| !EXEMPT.contains(&source.module[0].as_str()));
    sources
}

fn collect(dir: &Path, parent: &[String], sources: &mut Vec<Source>) {
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    for file in files {
        let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
        if name == "tests"
            || name == "testing"
            || name.ends_with("_tests")
            || file.ends_with("pb/generated")
        {
            continue;
        }
        let module = if name == "mod" { parent.to_vec() } else { [parent, &[name]].concat() };
        if file.is_dir() {
            collect(&file, &module, sources);
        } else if file.extension().is_some_and(|extension| extension == "rs") {
            let code = product_code(&fs::read_to_string(&file).unwrap());
            sources.push(Source { file, module, code });
        }
    }
}

fn product_code(text: &str) -> String {
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Consumes a path or use tree, such as `a::{b, c::D as E}`, and adds each of its paths to `found`.
fn parse_tree(text: &mut &str, mut path: Vec<String>, found: &mut Vec<Vec<String>>) {
    loop {
        if let Some(rest) = text.strip_prefix('{') {
            *text = rest.trim_start();
            while !text.starts_with('}') {
                parse_tree(text, path.clone(), found);
                let end = text.find([',', '}']).expect("a use tree closes its braces");
                *text = text[end..].trim_start_matches(',').trim_start();
            }
            *text = &text[1..];
            return;
        }
        let (segment, rest) =
            text.split_at(text.find(|c| !is_identifier_char(c)).unwrap_or(text.len()));
        if !matches!(segment, "" | "self") {
            path.push(segment.to_owned());
        }
        *text = rest.strip_prefix("::").unwrap_or(rest);
        if !rest.starts_with("::") {
            return found.push(path);
        }
    }
}

/// The absolute form of every path in `code` that starts with `crate`, `bramble_core` or `super`.
fn imports(module: &[String], code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for root in ["crate::", "bramble_core::", "super::"] {
        for (at, _) in code.match_indices(root) {
            let before = &code[..at];
            // `pub(in crate::x)` is a visibility, not an import.
            if before.ends_with(|c| is_identifier_char(c) || c == ':')
                || before.ends_with("pub(in ")
            {
                continue;
            }
            let mut text = &code[at..];
            let mut base = module.to_vec();
            if root != "super::" {
                (text, base) = (&text[root.len()..], Vec::new());
            }
            while let Some(rest) = text.strip_prefix("super::") {
                text = rest;
                base.pop();
            }
            parse_tree(&mut text, base, &mut found);
        }
    }
    found
}

/// Reads the map of both packages. Returns the allowed dependencies, and the support modules.
fn map() -> (Graph, BTreeSet<String>) {
    let lib =
        packages().map(|package| fs::read_to_string(package.join("lib.rs")).unwrap()).concat();
    let names =
        |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<_>>();
    let mut graph = Graph::new();
    let mut support = BTreeSet::new();
    let mut in_support = false;
    for line in lib.lines() {
        in_support |= line == "//! # Support modules";
        if let [_, module, _job, uses, _] = line.split('|').collect::<Vec<_>>()[..]
            && let Some(module) = names(module).pop_first()
        {
            if in_support {
                support.insert(module.clone());
            }
            graph.insert(module, names(uses));
        }
    }
    (graph, support)
}

/// The modules that `from` uses, directly or indirectly.
fn reachable(graph: &Graph, from: &str) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(module) = pending.pop() {
        pending.extend(
            graph
                .get(module)
                .into_iter()
                .flatten()
                .filter(|next| seen.insert((*next).clone()))
                .map(String::as_str),
        );
    }
    seen
}

/// The edges that lie on a cycle.
fn cyclic_edges(graph: &Graph) -> Vec<String> {
    let edges = graph.iter().flat_map(|(from, uses)| uses.iter().map(move |to| (from, to)));
    edges
        .filter(|(from, to)| reachable(graph, to).contains(*from))
        .map(|(from, to)| format!("{from} -> {to}"))
        .collect()
}

/// The submodule of `parent` that `path` is in.
fn submodule(parent: &[String], path: &[String]) -> Option<String> {
    path.strip_prefix(parent)?.first().cloned()
}

/// The imports between the direct submodules of `parent`, which is a path such as `ctl::cluster`.
/// An item that `parent` re-exports counts for the submodule that defines it.
fn submodule_graph(parent: &str, sources: &[Source]) -> Graph {
    let parent: Vec<String> = parent.split("::").map(str::to_owned).collect();
    let sources: Vec<&Source> =
        sources.iter().filter(|source| source.module.starts_with(&parent)).collect();
    let submodules: BTreeSet<String> =
        sources.iter().filter_map(|source| submodule(&parent, &source.module)).collect();
    let mut owners: BTreeMap<String, String> =
        submodules.iter().map(|name| (name.clone(), name.clone())).collect();
    let root =
        sources.iter().find(|source| source.module == parent).expect("the module has a root file");
    for (at, keyword) in root.code.match_indices("use ") {
        let mut paths = Vec::new();
        parse_tree(&mut &root.code[at + keyword.len()..], Vec::new(), &mut paths);
        for path in paths {
            if let [submodule, .., item] = &path[..]
                && submodules.contains(submodule)
            {
                owners.entry(item.clone()).or_insert_with(|| submodule.clone());
            }
        }
    }
    let mut graph = Graph::new();
    for source in &sources {
        let Some(from) = submodule(&parent, &source.module) else { continue };
        for path in imports(&source.module, &source.code) {
            if let Some(name) = submodule(&parent, &path)
                && let Some(to) = owners.get(&name).filter(|to| **to != from)
            {
                graph.entry(from.clone()).or_default().insert(to.clone());
            }
        }
    }
    graph
}

/// The map must list every module, and allow every import between two of them.
#[test]
fn imports_match_the_map() {
    let (map, support) = map();
    let sources = sources();
    let mut errors = BTreeSet::new();
    for Source { file, module, code } in sources.iter().filter(|source| source.module[0] != ROOT) {
        let from = &module[0];
        let Some(allowed) = map.get(from) else {
            errors.insert(format!("{from} is missing from the map"));
            continue;
        };
        // A support module lists all its dependencies, and so does a pure one.
        let may_use_support = !support.contains(from) && !PURE.contains(&from.as_str());
        for path in imports(module, code) {
            let Some(to) = path.first() else { continue };
            let is_free = to == from
                || EXEMPT.contains(&to.as_str())
                || may_use_support && support.contains(to);
            if !is_free
                && !(1..=path.len()).any(|depth| allowed.contains(&path[..depth].join("::")))
            {
                errors.insert(format!("{}: {from} may not use {to}", file.display()));
            }
        }
    }
    for from in map.keys() {
        if !sources.iter().any(|source| source.module[0] == *from) {
            errors.insert(format!("{from} does not exist"));
        }
    }
    assert!(errors.is_empty(), "the code and the map in lib.rs disagree: {errors:#?}");
}

/// Such a re-export would give a module access that the map denies it.
#[test]
fn no_module_reexports_another_to_the_crate() {
    for Source { file, code, .. } in sources() {
        let reexports = ["pub(crate) use crate::", "pub(crate) use bramble_core::"]
            .iter()
            .any(|form| code.contains(form));
        assert!(!reexports, "{} re-exports another module's item", file.display());
    }
}

#[test]
fn map_is_layered() {
    let (map, _) = map();
    assert_eq!(cyclic_edges(&map), [""; 0], "the map in lib.rs has a cycle");
    for (from, forbidden) in FORBIDDEN {
        let reached = reachable(&map, from);
        assert!(
            !forbidden.iter().any(|to| reached.contains(*to)),
            "{from} may use none of {forbidden:?}, but reaches {reached:?}"
        );
    }
    // Of the server, the commands may use only `server::offline`.
    for from in ["ctl", "registry", "frontend"] {
        assert!(
            ["rpc", "api", "server"].iter().all(|to| !map[from].contains(*to)),
            "{from} may not use the server side"
        );
    }
}

#[test]
fn submodules_have_no_import_cycles() {
    let sources = sources();
    let parents: BTreeSet<String> = sources
        .iter()
        .flat_map(|source| (1..source.module.len()).map(|depth| source.module[..depth].join("::")))
        .collect();
    let mut cycles: BTreeMap<&str, Vec<String>> = parents
        .iter()
        .map(|parent| (parent.as_str(), cyclic_edges(&submodule_graph(parent, &sources))))
        .collect();
    cycles.retain(|_, edges| !edges.is_empty());
    assert!(cycles.is_empty(), "these imports form a cycle: {cycles:#?}");
}

/// The table in `board/mod.rs` lists the layers from the bottom.
#[test]
fn board_modules_use_no_higher_layer() {
    let text = fs::read_to_string(tidy::root().join("src/commands/board/mod.rs")).unwrap();
    let rows = text.lines().filter(|line| line.starts_with("//! |")).enumerate();
    let layers =
        BTreeMap::from_iter(rows.flat_map(|(layer, row)| {
            row.split('`').skip(1).step_by(2).map(move |name| (name, layer))
        }));
    let layer = |name: &str| *layers.get(name).unwrap_or_else(|| panic!("{name} has no layer"));
    let graph = submodule_graph("board", &sources());
    assert!(graph.contains_key("restore"), "{graph:?}");
    for (from, uses) in &graph {
        for to in uses {
            assert!(layer(to) <= layer(from), "board::{from} may not use board::{to}");
        }
    }
}

/// A plan can then use any model, and a command decides what its owner reads.
#[test]
fn models_of_the_board_print_nothing() {
    let printers = ["println", "print_lines", "terminal::progress", "terminal::warn", "stdout()"];
    for Source { file, module, code } in sources() {
        if module[0] == "board"
            && module.get(1).is_some_and(|name| name == "model" || name == "machine")
        {
            let used = printers.iter().find(|name| code.contains(*name));
            assert_eq!(used, None, "{}", file.display());
        }
    }
}

#[test]
fn pure_modules_do_no_io() {
    for source in sources().iter().filter(|source| PURE.contains(&source.module[0].as_str())) {
        for name in IMPURE {
            assert!(!source.code.contains(name), "{} uses {name}", source.file.display());
        }
    }
}

#[test]
fn lmdb_and_http_types_stay_in_their_modules() {
    for Source { file, module, code } in sources() {
        assert!(module[0] == "backend" || !code.contains("heed::"), "{} uses heed", file.display());
        let serves_http =
            module[0] == "rpc" || module.starts_with(&["api".to_owned(), "http".to_owned()]);
        assert!(
            serves_http || !code.contains("use http::"),
            "{} uses the http crate",
            file.display()
        );
    }
}

/// A path outside the table would escape the test of the package's purge.
#[test]
fn files_of_board_commands_are_in_one_table() {
    let is_own = |text: &str| {
        let is_path = ["/etc/", "/run/", "/var/"].iter().any(|root| text.starts_with(root));
        // systemd writes the credentials, and the records exist only within backups.
        let is_foreign = text.starts_with("/run/credentials/")
            || ["bramble-installation.json", "service-record-1.json"]
                .iter()
                .any(|end| text.ends_with(end));
        is_path && text.contains("bramble") && !is_foreign
    };
    for Source { file, code, .. } in sources().iter().filter(|source| source.module[0] == "board") {
        assert_eq!(
            code.split('"').any(is_own),
            file.ends_with("machine/paths.rs"),
            "{}",
            file.display()
        );
    }
}

/// On 32-bit musl, these have 32 bits and fail in 2038. `host` has replacements.
#[test]
fn wall_clock_is_read_through_host() {
    const READERS: [&str; 6] = [
        "SystemTime::now",
        "UnixTime::now",
        "ASN1Time::now",
        "now_utc",
        "Config::builder_with_provider",
        "modified.elapsed",
    ];
    for Source { file, code, .. } in
        sources().into_iter().filter(|source| !source.file.ends_with("host/wall_clock.rs"))
    {
        for name in READERS {
            assert!(
                !code.contains(name),
                "{} uses {name}; see src/core/host/wall_clock.rs",
                file.display()
            );
        }
    }
}

/// The other tests would pass vacuously if the parser missed imports.
#[test]
fn imports_are_found_in_every_form() {
    let module = ["rpc", "conn", "http2"].map(str::to_owned);
    let found = |text| {
        imports(&module, &product_code(text)).iter().map(|path| path.join("::")).collect::<Vec<_>>()
    };
    assert_eq!(
        found("use crate::raft::{Core, Entry};\nlet x = crate::wal::open();"),
        ["raft::Core", "raft::Entry", "wal::open"]
    );
    assert_eq!(
        found("use crate::{\n    lease,\n    mvcc::{self, Store as S},\n};"),
        ["lease", "mvcc", "mvcc::Store"]
    );
    assert_eq!(
        found("use super::http1;\nuse super::super::{call::*, budget};"),
        ["rpc::conn::http1", "rpc::call", "rpc::budget"]
    );
    assert_eq!(found("#[cfg(test)]\nmod tests;\nuse crate::wal;"), ["wal"]);
    assert_eq!(
        found("// see crate::cli\npub(in crate::rpc) fn f() {}\nmod tests {\nuse crate::cli;"),
        [""; 0]
    );
}

#[test]
fn cycles_are_found_through_reexports() {
    let source = |module: &str, code: &str| Source {
        file: PathBuf::new(),
        module: module.split("::").map(str::to_owned).collect(),
        code: code.to_owned(),
    };
    let sources = [
        source("m", "pub use a::{A, Other};"),
        source("m::a::inner", "use super::super::b::B;"),
        source("m::b", "use crate::m::A;"),
        source("m::c", "use super::A;"),
    ];
    assert_eq!(cyclic_edges(&submodule_graph("m", &sources)), ["a -> b", "b -> a"]);
}
