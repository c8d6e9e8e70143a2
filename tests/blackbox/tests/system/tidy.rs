//! The source text against the rules of ARCHITECTURE.md: crate edges, what may appear where, sizes,
//! leftovers, and docs that name real files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use blackbox::process::repository;

mod packed;

/// Lines of a file, tests apart.
const FILE_LINES_MAX: usize = 500;
/// Columns of a line.
const COLUMNS_MAX: usize = 100;

struct Source {
    /// Relative to the repository, `/` between components.
    path: String,
    text: String,
}

fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if !matches!(
                name.as_str(),
                "target" | ".git" | ".cache" | "data" | "corpus"
            ) {
                walk(&path, found);
            }
        } else {
            found.push(path);
        }
    }
}

fn files(extensions: &[&str]) -> Vec<Source> {
    let root = repository();
    let mut paths = Vec::new();
    walk(&root, &mut paths);
    paths.sort();
    paths
        .into_iter()
        .filter(|path| {
            let extension = path.extension().map(|e| e.to_string_lossy().into_owned());
            extension.is_some_and(|e| extensions.contains(&e.as_str()))
        })
        .map(|path| Source {
            path: path
                .strip_prefix(&root)
                .unwrap()
                .to_string_lossy()
                .replace('\\', "/"),
            text: fs::read_to_string(&path).unwrap(),
        })
        .collect()
}

/// Code of the product: no tests, no comments.
fn product() -> Vec<Source> {
    let mut sources = files(&["rs"]);
    sources.retain(|source| {
        let path = &source.path;
        !path.starts_with("tests/")
            && !path.contains("/tests/")
            && !path.contains("/examples/")
            && !path.contains("/conformance/")
            && !path.ends_with("tests.rs")
            && !path.ends_with("samples.rs")
            && !path.ends_with("generated.rs")
    });
    for source in &mut sources {
        source.text = without_tests_and_comments(&source.text);
    }
    sources
}

/// Blanks comments and test modules, so that line numbers stay.
fn without_tests_and_comments(text: &str) -> String {
    let mut code = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line == "#[cfg(test)]" {
            // More attributes may stand between.
            let mut head = 1;
            let item = loop {
                head += 1;
                match lines.next() {
                    Some(attribute) if attribute.starts_with('#') => {}
                    item => break item.unwrap_or_default(),
                }
            };
            code.resize(code.len() + head, "");
            let inline = ["mod ", "pub(crate) mod ", "pub(super) mod "];
            let inline = inline.iter().any(|start| item.starts_with(start));
            if !inline {
                code.pop();
                code.push(item);
            } else if item.ends_with('{') {
                let body = lines.by_ref().take_while(|line| *line != "}").count();
                code.resize(code.len() + body + 1, "");
            }
            continue;
        }
        let comment = line.trim_start().starts_with("//");
        code.push(if comment { "" } else { line });
    }
    code.join("\n")
}

#[test]
fn code_behind_test_modules_is_seen() {
    let text = "use a;\n#[cfg(test)]\nmod tests;\n// said\nfn seen() {}\n\
                #[cfg(test)]\n#[allow(x)]\nmod inline {\n    fn hidden() {}\n}\n\
                #[cfg(test)]\nfn helper() {}\nend";
    let expected = "use a;\n\n\n\nfn seen() {}\n\n\n\n\n\n\nfn helper() {}\nend";
    assert_eq!(without_tests_and_comments(text), expected);
}

fn allowed(path: &str, places: &[&str]) -> bool {
    places.iter().any(|place| path.starts_with(place))
}

#[test]
fn crates_depend_only_on_what_the_graph_allows() {
    // Each crate may depend on the listed ones, and on what those list.
    let allowed = BTreeMap::from([
        ("store-adapter", vec![]),
        ("coordinator", vec!["store-adapter"]),
        ("gateway-schemas", vec![]),
        ("admin-api", vec!["coordinator", "gateway-schemas"]),
        ("gateway-formats", vec!["store-adapter"]),
        (
            "gateway-client",
            vec!["gateway-formats", "gateway-schemas", "store-adapter"],
        ),
        (
            "gateway-commands",
            vec!["gateway-client", "admin-api", "coordinator"],
        ),
        ("gateway-inspector", vec!["gateway-client", "admin-api"]),
        (
            "gateway-migration",
            vec!["gateway-commands", "gateway-client", "admin-api"],
        ),
        ("gateway-tables", vec!["gateway-commands", "gateway-client"]),
        (
            "gateway",
            vec![
                "gateway-inspector",
                "gateway-migration",
                "gateway-tables",
                "gateway-client",
                "admin-api",
            ],
        ),
        (
            "tests",
            vec!["blackbox", "gateway", "gateway-formats", "coordinator"],
        ),
        ("bench", vec!["blackbox", "coordinator"]),
        ("blackbox", vec![]),
    ]);
    for (name, edges) in &allowed {
        let folder = name
            .replace("blackbox", "tests/blackbox")
            .replace("bench", "tests/bench")
            .replace("gateway-", "gateway/");
        let text = fs::read_to_string(repository().join(folder).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = text.parse().unwrap();
        for (kind, other) in dependencies(&manifest) {
            if allowed.contains_key(other.as_str()) {
                let is_dev = kind == "dev-dependencies";
                let is_below = edges.iter().any(|edge| allowed[edge].contains(&&*other));
                let edge = edges.contains(&&*other)
// The admin API reaches no store, except in its tests.
|| (is_below && (is_dev || *name != "admin-api"))
|| (is_dev && other == "blackbox")
|| (is_dev && (*name, &*other) == ("blackbox", "gateway-formats"));
                assert!(edge, "{name} must not depend on {other}");
            }
        }
    }
}

/// Every dependency of a manifest with its kind: of tests, build scripts and single targets too.
fn dependencies(manifest: &toml::Table) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (key, value) in manifest {
        let Some(table) = value.as_table() else {
            continue;
        };
        if key.ends_with("dependencies") {
            found.extend(table.keys().map(|name| (key.clone(), name.clone())));
        } else if key == "target" {
            for target in table.values().filter_map(toml::Value::as_table) {
                found.extend(dependencies(target));
            }
        }
    }
    found
}

#[test]
fn things_appear_only_where_they_may() {
    let rules: [(&str, &[&str], &[&str]); 8] = [
        ("the wire crate", &["kafka_protocol"], &["gateway/"]),
        (
            "files",
            &[
                "std::fs",
                "rustix::fs",
                "tokio::fs",
                "OpenOptions",
                "File::open",
            ],
            &[
                "store-adapter/src/volume/posix",
                "store-adapter/src/volume/range",
                "store-adapter/src/volume/system",
                "store-adapter/src/runtime/local.rs",
                "store-adapter/src/runtime/reload.rs",
                "store-adapter/src/backends/journal/recovery/sled_index",
                "gateway/src/config",
                "gateway/tables/src/ledger.rs",
                // What a person names on the command line.
                "gateway/src/bin/fencepost/",
                "gateway/src/opened/files.rs",
                "gateway/commands/",
                "gateway/migration/",
            ],
        ),
        (
            "clocks",
            &["SystemTime", "Instant::now", "tokio::time"],
            &["store-adapter/src/runtime/tokio.rs"],
        ),
        (
            "threads and tasks",
            &[
                "thread::spawn",
                "thread::Builder",
                "tokio::spawn",
                "spawn_blocking",
            ],
            &[
                "store-adapter/src/runtime/tokio.rs",
                "store-adapter/src/backends/journal/recovery/sled_index",
            ],
        ),
        (
            "sled",
            &["sled::"],
            &[
                "store-adapter/src/backends/journal/recovery/sled_index",
                "store-adapter/src/backends/journal/recovery/sled_chunks",
                "store-adapter/src/backends/kv/db",
            ],
        ),
        (
            "sockets",
            &["tokio::net", "std::net::Tcp", "socket2"],
            &["gateway/", "admin-api/"],
        ),
        (
            "hash order",
            &["HashMap", "HashSet"],
            &[
                "gateway/src/net/server.rs",
                "gateway/src/partition/compaction/filter.rs",
            ],
        ),
        (
            "unsafe code",
            &["unsafe_code"],
            &[
                "store-adapter/src/volume/posix/reuse.rs",
                "store-adapter/src/volume/system.rs",
            ],
        ),
    ];
    let mut wrong = Vec::new();
    for source in product() {
        for (what, needles, places) in &rules {
            if allowed(&source.path, places) {
                continue;
            }
            for needle in *needles {
                for (number, line) in source.text.lines().enumerate() {
                    if line.contains(needle) {
                        let line = line.trim();
                        wrong.push(format!("{}:{} {what}: {line}", source.path, number + 1));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The folders in which each module may import only from later ones. The table in the header of the
/// folder's `lib.rs`, `main.rs` or `mod.rs` gives the order.
const LAYERED: [&str; 5] = [
    "gateway/src/lib.rs",
    "gateway/src/bin/fencepost/main.rs",
    "admin-api/src/lib.rs",
    "coordinator/src/service/mod.rs",
    "coordinator/src/service/cluster/mod.rs",
];

/// The imports of a file that break the `order` of a folder. `path` is relative to the folder,
/// whose module path is `root`. An import through the folder's own module, such as a re-export or
/// `crate::{..}`, counts too: it would hide its direction.
fn upward_imports(root: &str, order: &[&str], path: &str, text: &str) -> Vec<String> {
    let rank = |module: &str| order.iter().position(|name| *name == module);
    let module = path.trim_end_matches(".rs").trim_end_matches("/mod");
    let own = rank(module.split('/').next().unwrap());
    let own = own.unwrap_or_else(|| panic!("{path} is not in the table of {root}"));
    let to_root = "super::".repeat(module.split('/').count());
    let imports = [root, &to_root].map(|root| text.split(root).skip(1));
    let names = imports.into_iter().flatten().map(|rest| {
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
        &rest[..end.unwrap_or(rest.len())]
    });
    // Exported macros have no other path, and one more `super` leaves the folder.
    let names = names.filter(|name| !["api_list", "super"].contains(name));
    let upward = names.filter(|name| rank(name).is_none_or(|other| other < own));
    upward.map(|name| format!("{path}: {root}{name}")).collect()
}

#[test]
fn upward_imports_are_found() {
    let order = ["net", "handlers", "broker", "config"];
    let upward = |path, text| upward_imports("crate::", &order, path, text);
    let allowed = "use crate::config::X; use crate::broker::Y; use super::Z;";
    assert_eq!(upward("broker/a.rs", allowed), [""; 0]);
    for (path, text) in [
        ("broker/a.rs", "crate::handlers::call()"),
        ("broker/a.rs", "use crate::api::X;"),
        ("broker/a.rs", "use crate::{net::X};"),
        ("broker/a.rs", "use super::super::net::X;"),
        ("broker/mod.rs", "use super::net::X;"),
    ] {
        assert_eq!(upward(path, text).len(), 1, "{text}");
    }
}

#[test]
fn imports_go_one_way() {
    let (sources, mut wrong) = (product(), Vec::new());
    for index in LAYERED {
        let header = fs::read_to_string(repository().join(index)).unwrap();
        let rows = header.lines().filter_map(|it| it.strip_prefix("//! | `"));
        let order: Vec<_> = rows.filter_map(|row| row.split('`').next()).collect();
        let folder = &index[..=index.rfind('/').unwrap()];
        let inner = folder.split_once("src/").unwrap().1;
        let inner = inner.trim_start_matches("bin/fencepost/");
        let root = format!("crate::{}", inner.replace('/', "::"));
        for source in sources.iter().filter(|source| source.path != index) {
            if let Some(path) = source.path.strip_prefix(folder)
                && !path.starts_with("bin/")
            {
                wrong.extend(upward_imports(&root, &order, path, &source.text));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn source_folders_are_described_and_loose_files_are_few() {
    for src in [
        "gateway/src",
        "gateway/src/bin/fencepost",
        "store-adapter/src",
    ] {
        let entries = fs::read_dir(repository().join(src)).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        let (folders, loose): (Vec<_>, Vec<_>) = paths.partition(|path| path.is_dir());
        assert!(loose.len() <= 5, "{loose:?}");
        for folder in folders.iter().filter(|folder| !folder.ends_with("bin")) {
            let text = fs::read_to_string(folder.join("mod.rs")).unwrap_or_default();
            assert!(text.starts_with("//! "), "{}", folder.display());
        }
    }
}

#[test]
fn machines_are_pure() {
    let banned = [
        "async ",
        ".await",
        "Mutex",
        "RwLock",
        "tracing::",
        "std::time",
        "fastrand",
        "fs::",
    ];
    for source in product() {
        if !source.path.starts_with("coordinator/src/machine/") {
            continue;
        }
        for (number, line) in source.text.lines().enumerate() {
            for word in banned {
                // `.awaits_markers()` is not `.await`.
                let is_use =
                    |rest: &str| word != ".await" || !rest.starts_with(char::is_alphabetic);
                let is_used = line.split(word).skip(1).any(is_use);
                assert!(!is_used, "{}:{}: {word}", source.path, number + 1);
            }
        }
    }
}

#[test]
fn the_coordinator_never_sees_records() {
    for source in product() {
        if source.path.starts_with("coordinator/") {
            assert!(!source.text.contains("LogStore"), "{}", source.path);
        }
    }
}

#[test]
fn files_and_lines_have_their_size() {
    let mut wrong = Vec::new();
    for source in files(&["rs"]) {
        for (number, line) in source.text.lines().enumerate() {
            // A row of a table in a doc comment cannot be broken.
            let table_row = line.trim_start().starts_with("//! |");
            if !table_row && line.chars().count() > COLUMNS_MAX {
                wrong.push(format!(
                    "{}:{}: over {COLUMNS_MAX} columns",
                    source.path,
                    number + 1
                ));
            }
        }
    }
    for source in product() {
        let lines = source.text.trim_end().lines().count();
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{}: {lines} lines", source.path));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn nothing_is_left_over() {
    // Written so that this file does not find itself.
    let markers = [
        "TO\u{44}O",
        "FIX\u{4d}E",
        "to\u{64}o!(",
        "unimpl\u{65}mented!(",
    ];
    for source in files(&["rs", "sh", "md", "toml", "yml", "py", "go"]) {
        for (number, line) in source.text.lines().enumerate() {
            for marker in markers {
                assert!(
                    !line.contains(marker),
                    "{}:{}: {marker}",
                    source.path,
                    number + 1
                );
            }
        }
    }
}

#[test]
fn every_ignored_test_is_run_by_a_stage() {
    let read = |name| fs::read_to_string(repository().join("scripts/test").join(name)).unwrap();
    let stages = read("stages.sh") + &read("long.sh");
    for source in files(&["rs"]) {
        let lines = source.text.lines().map(str::trim_start);
        for line in lines.filter(|line| line.starts_with("#[ignore")) {
            let stage = line.strip_prefix("#[ignore = \"stage ");
            let stage = stage.and_then(|rest| rest.split_once(": "));
            let is_run = |(name, _)| {
                stages.contains(&format!("    run_marked {name} "))
                    || stages.contains(&format!("    find_marked {name}\n"))
            };
            assert!(stage.is_some_and(is_run), "{}: {line}", source.path);
        }
    }
}

#[test]
fn docs_name_files_that_exist() {
    const TOPS: [&str; 7] = [
        "gateway",
        "store-adapter",
        "coordinator",
        "admin-api",
        "tests",
        "docs",
        "scripts",
    ];
    let root = repository();
    let mut wrong = Vec::new();
    for source in files(&["md"]) {
        for quoted in source.text.split('`').skip(1).step_by(2) {
            let path = quoted.split_whitespace().next().unwrap_or_default();
            let top = path.split('/').next().unwrap_or_default();
            let plain = !path.contains(['<', '*', '{', ':', '=', '(', '$', '?']);
            let is_path = path.contains('/') && plain && TOPS.contains(&top);
            if is_path && !root.join(path.trim_end_matches('/')).exists() {
                wrong.push(format!("{}: {path}", source.path));
            }
        }
        let directory = root.join(Path::new(&source.path).parent().unwrap());
        for link in source
            .text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next())
        {
            let file = link.split('#').next().unwrap_or_default();
            if !file.is_empty() && !file.contains("://") && !directory.join(file).exists() {
                wrong.push(format!("{}: link to {file}", source.path));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
