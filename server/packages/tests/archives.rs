//! Writes all packages with other programs in the place of Varve's, and reads them back.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use flate2::read::GzDecoder;
use sha2::{Digest, Sha256};
use tar::Archive;

const TOOL: &str = env!("CARGO_BIN_EXE_varve-package");
/// A program that is small, so that packages are quickly compressed.
const SMALL: &str = "/bin/true";
const PROGRAMS: [&str; 3] = ["varve", "varve-etcd", "varvectl"];
const LINKS: [(&str, &str); 3] = [
    ("etcd", "varve-etcd"),
    ("etcdctl", "varvectl"),
    ("etcdutl", "varvectl"),
];

struct File {
    mode: u32,
    target: Option<String>,
    bytes: Vec<u8>,
}

type Files = BTreeMap<String, File>;

/// Writes a package with `program` in place of each of Varve's programs. Returns its name and
/// contents.
fn write(format: &str, program: &str) -> (String, Vec<u8>) {
    let folder = tempfile::tempdir().unwrap();
    let output = folder.path().join("output");
    for name in PROGRAMS {
        fs::copy(program, folder.path().join(name)).unwrap();
    }
    let run = Command::new(TOOL)
        .args([format, "--binaries"])
        .arg(folder.path())
        .arg("--output")
        .arg(&output)
        .env("SOURCE_DATE_EPOCH", "1700000000")
        .output()
        .unwrap();
    assert!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&run.stderr)
    );
    let files = fs::read_dir(&output)
        .unwrap()
        .map(|file| file.unwrap().file_name());
    let name = files.min().unwrap().into_string().unwrap();
    let check = Command::new("sha256sum")
        .args(["--check", "--quiet", &format!("{name}.sha256")])
        .current_dir(&output)
        .status();
    assert!(check.unwrap().success());
    let bytes = fs::read(output.join(&name)).unwrap();
    (name, bytes)
}

fn read_tar(bytes: &[u8]) -> Files {
    let mut files = Files::new();
    for entry in Archive::new(bytes).entries().unwrap() {
        let mut entry = entry.unwrap();
        assert_eq!(entry.header().mtime().unwrap(), 1_700_000_000);
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        let target = entry.link_name().unwrap();
        let file = File {
            mode: entry.header().mode().unwrap(),
            target: target.map(|target| target.to_str().unwrap().to_owned()),
            bytes,
        };
        let path = entry
            .path()
            .unwrap()
            .to_str()
            .unwrap()
            .trim_end_matches('/')
            .to_owned();
        assert!(
            files.insert(path.clone(), file).is_none(),
            "{path} is there twice"
        );
    }
    files
}

fn unzip(bytes: &[u8]) -> Vec<u8> {
    let mut unzipped = Vec::new();
    GzDecoder::new(bytes).read_to_end(&mut unzipped).unwrap();
    unzipped
}

#[track_caller]
fn assert_has_programs(files: &Files, folder: &str) {
    for name in PROGRAMS {
        let program = &files[&format!("{folder}/{name}")];
        assert_eq!(program.mode, 0o755);
        assert!(program.bytes.starts_with(b"\x7fELF"));
    }
    for (name, target) in LINKS {
        assert_eq!(
            files[&format!("{folder}/{name}")].target.as_deref(),
            Some(target)
        );
    }
}

/// Returns the newest version of glibc that a program needs, as binutils finds it.
fn needed_glibc(program: &str) -> String {
    let symbols = Command::new("objdump")
        .args(["-T", program])
        .output()
        .unwrap();
    let symbols = String::from_utf8(symbols.stdout).unwrap();
    let versions = symbols.split("GLIBC_2.").skip(1);
    let minor = versions.map(|rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap();
        rest[..digits].parse::<u32>().unwrap()
    });
    format!("2.{}", minor.max().unwrap())
}

#[test]
fn the_debian_package_can_replace_etcd() {
    let (name, package) = write("deb", TOOL);
    assert!(
        name.starts_with("varve_") && name.ends_with(".deb"),
        "{name}"
    );
    let mut rest = package.strip_prefix(b"!<arch>\n").unwrap();
    let mut members = Vec::new();
    while !rest.is_empty() {
        let (header, after) = rest.split_at(60);
        let header = std::str::from_utf8(header).unwrap();
        let size: usize = header[48..58].trim().parse().unwrap();
        members.push((header[..16].trim(), &after[..size]));
        rest = &after[size.next_multiple_of(2)..];
    }
    let names: Vec<_> = members.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["debian-binary", "control.tar.gz", "data.tar.gz"]);
    let control = read_tar(&unzip(members[1].1));
    let text = String::from_utf8(control["control"].bytes.clone()).unwrap();
    let depends = format!(
        "\nDepends: libc6 (>= {}), libgcc-s1, passwd\n",
        needed_glibc(TOOL)
    );
    assert!(text.contains(&depends), "{text}");
    assert!(
        text.contains("\nConflicts: etcd, etcd-client, etcd-server\n"),
        "{text}"
    );
    assert_eq!(control["preinst"].mode, 0o755);
    assert_eq!(control["postinst"].mode, 0o755);

    let files = read_tar(&unzip(members[2].1));
    assert_has_programs(&files, "usr/bin");
    let unit = &files["usr/lib/systemd/system/etcd.service"].bytes;
    assert!(String::from_utf8_lossy(unit).contains("\nType=notify\n"));
    assert!(files.contains_key("usr/share/varve/dashboard.json"));
    assert!(files.contains_key("usr/share/doc/varve/server/docs/backups.md"));
    assert!(files.contains_key("usr/share/doc/varve/server/docs/reference/packages.md"));
    assert!(files.contains_key("usr/share/doc/varve/server/packages/NOTICES.txt"));
}

/// Returns the values of a setting of the unit.
fn setting(name: &str) -> Vec<&str> {
    let lines = include_str!("../system/etcd.service").lines();
    let values = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    values.flat_map(str::split_whitespace).collect()
}

#[test]
fn the_systemd_unit_restarts_a_failing_node_after_a_delay_and_without_a_limit() {
    assert_eq!(setting("Restart"), ["on-failure"]);
    assert_eq!(setting("StartLimitIntervalSec"), ["0"]);
    let pause: u32 = setting("RestartSec")[0].parse().unwrap();
    assert!(pause > 0, "it would keep a processor busy");
}

#[test]
fn the_systemd_unit_allows_the_system_calls_that_the_node_needs() {
    // The group `@system-service` has all other system calls that the node needs.
    assert_eq!(setting("SystemCallFilter"), ["@system-service", "mincore"]);
}

#[test]
fn the_rpm_preserves_edited_config_files_and_declares_its_library_dependencies() {
    let (name, package) = write("rpm", SMALL);
    assert!(
        name.ends_with(&format!("{}.rpm", std::env::consts::ARCH)),
        "{name}"
    );
    let package = rpm::Package::parse(&mut &*package).unwrap();
    let files = package.metadata.get_file_entries().unwrap();
    let find = |path: &str| {
        files
            .iter()
            .find(|file| file.path() == Path::new(path))
            .unwrap()
    };
    for (name, target) in LINKS {
        assert_eq!(find(&format!("/usr/bin/{name}")).linkto(), Some(target));
    }
    for name in PROGRAMS {
        assert_eq!(find(&format!("/usr/bin/{name}")).permissions(), 0o755);
    }
    find("/usr/share/doc/varve/server/packages/NOTICES.txt");
    let flags = find("/etc/etcd/etcd.conf").flags();
    assert!(flags.contains(rpm::FileFlags::CONFIG | rpm::FileFlags::GHOST));
    let requires = package.metadata.get_requires().unwrap();
    let glibc = format!("libc.so.6(GLIBC_{})(64bit)", needed_glibc(SMALL));
    assert!(
        requires.iter().any(|dependency| dependency.name == glibc),
        "{requires:?}"
    );
}

#[test]
fn the_tarball_unpacks_into_one_folder() {
    let (name, package) = write("tar", SMALL);
    let folder = name.strip_suffix(".tar.gz").unwrap();
    let files = read_tar(&unzip(&package));
    assert_has_programs(&files, folder);
    assert!(files.keys().all(|path| path.starts_with(folder)));
    let readme = String::from_utf8_lossy(&files[&format!("{folder}/README.md")].bytes);
    for link in readme.split("](").skip(1) {
        let target = link.split([')', '#']).next().unwrap();
        let path = format!("{folder}/{target}");
        assert!(files.contains_key(&path), "{path} is missing");
    }
    // The README links to these pages only indirectly.
    for page in ["engine/FORMAT.md", "server/packages/compose.yaml"] {
        assert!(files.contains_key(&format!("{folder}/{page}")), "{page}");
    }
}

#[test]
fn the_container_image_has_all_shared_libraries_that_its_programs_need() {
    let image = read_tar(&write("image", SMALL).1);
    let manifest: serde_json::Value =
        serde_json::from_slice(&image["manifest.json"].bytes).unwrap();
    let config = &image[manifest[0]["Config"].as_str().unwrap()].bytes;
    let config: serde_json::Value = serde_json::from_slice(config).unwrap();
    assert_eq!(config["config"]["Cmd"][0], "/usr/local/bin/etcd");
    let layer = &unzip(&image["layer.tar.gz"].bytes);
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(layer)));
    assert_eq!(config["rootfs"]["diff_ids"][0], digest);

    let files = read_tar(layer);
    assert_has_programs(&files, "usr/local/bin");
    assert_eq!(files["var/lib/etcd"].mode, 0o1777);
    for name in ["LICENSE", "NOTICES.txt", "IMAGE.txt"] {
        assert!(files.contains_key(&format!("usr/share/doc/varve/{name}")));
    }
    let root = tempfile::tempdir().unwrap();
    Archive::new(&**layer).unpack(&root).unwrap();
    let find = |name: &str| {
        let path = files
            .keys()
            .find(|path| path.rsplit('/').next().unwrap().starts_with(name));
        root.path().join(path.unwrap())
    };
    let list = Command::new(find("ld-linux"))
        .args(["--inhibit-cache", "--list", "--library-path"])
        .arg(find("libc.so.6").parent().unwrap())
        .arg(root.path().join("usr/local/bin/varve"))
        .output()
        .unwrap();
    let list = String::from_utf8(list.stdout).unwrap();
    let found: Vec<_> = list
        .lines()
        .filter_map(|line| line.split_once("=> "))
        .collect();
    assert!(!found.is_empty(), "{list}");
    let inside = root.path().to_str().unwrap();
    assert!(
        found.iter().all(|(_, path)| path.starts_with(inside)),
        "{list}"
    );
}

#[test]
fn packages_built_from_the_same_programs_are_identical() {
    for format in ["deb", "rpm", "tar", "image"] {
        assert!(write(format, SMALL) == write(format, SMALL), "{format}");
    }
}
