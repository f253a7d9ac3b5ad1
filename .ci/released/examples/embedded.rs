//! An embedded store with revisions: single puts, a read at an old revision, and an atomic batch.

use varve_engine::db::{Db, Options, WriteBatch};

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The store's file is mapped, so a failing disk raises SIGBUS. The handler reports the file and
    // the page.
    varve_engine::disk::sigbus::install()?;

    let dir = tempfile::tempdir()?;
    let db = Db::open(dir.path(), Options::default())?;

    // A write is durable when the call returns. It creates a revision.
    let first = db.put(b"greeting", b"hello")?;
    db.put(b"greeting", b"good morning")?;

    // Old revisions stay readable until they are compacted.
    assert_eq!(db.get(b"greeting")?.unwrap().value, b"good morning");
    assert_eq!(db.get_at(b"greeting", first)?.unwrap().value, b"hello");

    // A batch becomes visible as a whole.
    let mut batch = WriteBatch::new();
    for user in ["ada", "barbara", "grace"] {
        batch.put(format!("user/{user}").as_bytes(), b"active")?;
    }
    db.write(&batch)?;

    for entry in db.iter("user/a".."user/c", 0) {
        println!("{}", String::from_utf8(entry?.key)?);
    }
    Ok(db.close()?)
}
