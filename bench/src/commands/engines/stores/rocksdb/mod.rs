//! RocksDB, with a synced log. The system's library is loaded at run time and called through its C
//! interface, so that the build needs neither a C++ compiler nor the library.

// Each call into C is unsafe. All of them rely on the same facts: `Api` has the signatures of
// `rocksdb/c.h`, the library is never unloaded, and an `Object` is valid until it is dropped.
#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;

use libloading::Library;
use varve_harness::{Error, Result};

use super::interface::{
    BenchStore, Change, Reads, Snapshot, Sorted, Store, StoreArgs, failed, wait_while,
    write_in_batches,
};

pub(super) const NAME: &str = "rocksdb";
/// The engine name that selects RocksDB with key-value separation (BlobDB).
pub(super) const BLOBDB: &str = "blobdb";
/// RocksDB's options for key-value separation. The size threshold for values is the same as in Varve's
/// B+tree.
pub(super) const BLOB_SETTINGS: &str =
    ";enable_blob_files=true;min_blob_size=65;enable_blob_garbage_collection=true";

pub(super) fn is_named(name: &str) -> bool {
    [NAME, BLOBDB].contains(&name)
}

type Handle = *mut c_void;
type Text = *const c_char;
type Bytes = *const u8;
/// The place for the message of a failure.
type Failure = *mut *mut c_char;

/// Declares the functions of the library, without their prefix `rocksdb_`.
macro_rules! api {
    ($($name:ident($($parameter:ty),*) $(-> $result:ty)?;)*) => {
        pub(super) struct Api {
            $($name: unsafe extern "C" fn($($parameter),*) $(-> $result)?,)*
            _library: Library,
        }

        impl Api {
            fn load(file: &Path) -> std::result::Result<Self, libloading::Error> {
                // SAFETY: see the head of this file.
                unsafe {
                    let library = Library::new(file)?;
                    Ok(Self {
                        $($name: *library.get(concat!("rocksdb_", stringify!($name)).as_bytes())?,)*
                        _library: library,
                    })
                }
            }
        }
    };
}

api! {
    free(Handle);
    options_create() -> Handle;
    options_destroy(Handle);
    get_options_from_string(Handle, Text, Handle, Failure);
    open(Handle, Text, Failure) -> Handle;
    close(Handle);
    property_int(Handle, Text, *mut u64) -> c_int;
    compact_range(Handle, Bytes, usize, Bytes, usize);
    flushoptions_create() -> Handle;
    flushoptions_destroy(Handle);
    flush(Handle, Handle, Failure);
    writeoptions_create() -> Handle;
    writeoptions_destroy(Handle);
    writeoptions_set_sync(Handle, u8);
    writebatch_create() -> Handle;
    writebatch_destroy(Handle);
    writebatch_put(Handle, Bytes, usize, Bytes, usize);
    writebatch_delete(Handle, Bytes, usize);
    write(Handle, Handle, Handle, Failure);
    create_snapshot(Handle) -> Handle;
    release_snapshot(Handle, Handle);
    readoptions_create() -> Handle;
    readoptions_destroy(Handle);
    readoptions_set_snapshot(Handle, Handle);
    get_pinned(Handle, Handle, Bytes, usize, Failure) -> Handle;
    pinnableslice_value(Handle, *mut usize) -> Bytes;
    pinnableslice_destroy(Handle);
    create_iterator(Handle, Handle) -> Handle;
    iter_destroy(Handle);
    iter_seek(Handle, Bytes, usize);
    iter_valid(Handle) -> u8;
    iter_next(Handle);
    iter_key(Handle, *mut usize) -> Bytes;
    iter_value(Handle, *mut usize) -> Bytes;
    iter_get_error(Handle, Failure);
    envoptions_create() -> Handle;
    envoptions_destroy(Handle);
    sstfilewriter_create(Handle, Handle) -> Handle;
    sstfilewriter_destroy(Handle);
    sstfilewriter_open(Handle, Text, Failure);
    sstfilewriter_put(Handle, Bytes, usize, Bytes, usize, Failure);
    sstfilewriter_finish(Handle, Failure);
    ingestexternalfileoptions_create() -> Handle;
    ingestexternalfileoptions_destroy(Handle);
    ingestexternalfileoptions_set_move_files(Handle, u8);
    ingest_external_file(Handle, *const Text, usize, Handle, Failure);
}

/// Returns the library, or an error that says how to install it.
pub(super) fn library() -> Result<&'static Api> {
    static API: LazyLock<std::result::Result<Api, libloading::Error>> = LazyLock::new(|| {
        let file = std::env::var_os("ROCKSDB_LIBRARY").unwrap_or_else(|| "librocksdb.so".into());
        Api::load(Path::new(&file))
    });
    API.as_ref().map_err(|error| {
        Error::Usage(format!(
            "cannot load RocksDB: {error}. Install librocksdb-dev (Debian) or rocksdb-devel \
             (Fedora), or set ROCKSDB_LIBRARY to the path of librocksdb.so"
        ))
    })
}

impl Api {
    /// Runs a call that may fail.
    fn checked<T>(&self, call: impl FnOnce(Failure) -> T) -> Result<T> {
        let mut message = null_mut();
        let result = call(&raw mut message);
        if message.is_null() {
            return Ok(result);
        }
        let _freed = Object(message.cast(), self.free);
        // SAFETY: the library has stored a C string.
        let message = unsafe { CStr::from_ptr(message) };
        Err(Error::failed(NAME, message.to_string_lossy()))
    }
}

/// An object of the library, and the function that destroys it.
struct Object(Handle, unsafe extern "C" fn(Handle));

impl Object {
    /// Returns the bytes that `part` finds in the object.
    ///
    /// # Safety
    ///
    /// `part` is a function for this kind of object, which must not change while the bytes are used.
    unsafe fn bytes(&self, part: unsafe extern "C" fn(Handle, *mut usize) -> Bytes) -> &[u8] {
        let mut length = 0;
        // SAFETY: the library returns that many bytes, and never null.
        unsafe {
            let start = part(self.0, &raw mut length);
            std::slice::from_raw_parts(start, length)
        }
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        // SAFETY: the object has no other owner.
        unsafe { self.1(self.0) }
    }
}

struct Rocks {
    api: &'static Api,
    db: Object,
    options: Object,
    synced: Object,
    folder: PathBuf,
    settings: String,
}

// SAFETY: a database is made for many threads, and the options are only read.
unsafe impl Sync for Rocks {}

fn c_string(bytes: &[u8]) -> Result<CString> {
    CString::new(bytes).map_err(failed(NAME))
}

/// Opens a database with the settings that RocksDB's "Setup Options and Basic Tuning" recommends,
/// except compression, which no other engine here has. The settings in `more` follow them.
pub(super) fn open(path: &Path, args: &StoreArgs, more: &str) -> Result<Box<dyn BenchStore>> {
    let api = library()?;
    std::fs::create_dir_all(path).map_err(failed(NAME))?;
    let settings = format!(
        "create_if_missing=true;compression=kNoCompression;max_background_jobs=6;\
         bytes_per_sync=1048576;level_compaction_dynamic_level_bytes=true;\
         block_based_table_factory={{block_cache={}M;filter_policy=bloomfilter:10:false}}{more}",
        args.cache_mib
    );
    let text = c_string(settings.as_bytes())?;
    let name = c_string(path.as_os_str().as_bytes())?;
    // SAFETY: see the head of this file.
    unsafe {
        let [defaults, options] =
            [(); 2].map(|()| Object((api.options_create)(), api.options_destroy));
        api.checked(|to| (api.get_options_from_string)(defaults.0, text.as_ptr(), options.0, to))?;
        let db = api.checked(|to| (api.open)(options.0, name.as_ptr(), to))?;
        let synced = Object((api.writeoptions_create)(), api.writeoptions_destroy);
        (api.writeoptions_set_sync)(synced.0, 1);
        Ok(Box::new(Rocks {
            api,
            db: Object(db, api.close),
            options,
            synced,
            folder: path.to_owned(),
            settings,
        }))
    }
}

impl Rocks {
    fn has(&self, property: &CStr) -> bool {
        let mut value = 0;
        // SAFETY: see the head of this file.
        unsafe { (self.api.property_int)(self.db.0, property.as_ptr(), &raw mut value) };
        value > 0
    }
}

impl BenchStore for Rocks {
    fn commit(&self, changes: &[Change<'_>]) -> Result<()> {
        let api = self.api;
        // SAFETY: the batch copies keys and values.
        unsafe {
            let batch = Object((api.writebatch_create)(), api.writebatch_destroy);
            for change in changes {
                let key = change.key.as_ptr();
                let length = change.key.len();
                match change.value {
                    Some(new) => {
                        (api.writebatch_put)(batch.0, key, length, new.as_ptr(), new.len())
                    }
                    None => (api.writebatch_delete)(batch.0, key, length),
                }
            }
            api.checked(|to| (api.write)(self.db.0, self.synced.0, batch.0, to))
        }
    }

    fn library(&self) -> Option<String> {
        // The C interface has no version, but the first line of the database's diary does.
        let diary = std::fs::read_to_string(self.folder.join("LOG")).unwrap_or_default();
        let version = diary
            .lines()
            .find_map(|it| it.split_once("RocksDB version: "));
        let version = version.map_or("of unknown version", |(_, version)| version);
        Some(format!("RocksDB {version}; {}", self.settings))
    }
}

impl Store for Rocks {
    fn durability(&self) -> &'static str {
        "log synced"
    }

    fn write(&mut self, changes: &[Change<'_>]) -> Result<()> {
        self.commit(changes)
    }

    /// Writes table files and ingests them, except for BlobDB.
    fn load_sorted(&mut self, entries: &mut Sorted<'_>) -> Result<()> {
        const FILE_ENTRIES: usize = 250_000;
        if self.settings.ends_with(BLOB_SETTINGS) {
            // Ingested files would keep the values with their keys.
            return write_in_batches(entries, &mut |changes| self.commit(changes));
        }
        let api = self.api;
        let mut entries = entries.peekable();
        let name = c_string(self.folder.join("bulk").as_os_str().as_bytes())?;
        while entries.peek().is_some() {
            // SAFETY: the writer copies keys and values.
            unsafe {
                let env = Object((api.envoptions_create)(), api.envoptions_destroy);
                let file = (api.sstfilewriter_create)(env.0, self.options.0);
                let file = Object(file, api.sstfilewriter_destroy);
                api.checked(|to| (api.sstfilewriter_open)(file.0, name.as_ptr(), to))?;
                let put = api.sstfilewriter_put;
                for (key, new) in entries.by_ref().take(FILE_ENTRIES) {
                    api.checked(|to| {
                        put(file.0, key.as_ptr(), key.len(), new.as_ptr(), new.len(), to)
                    })?;
                }
                api.checked(|to| (api.sstfilewriter_finish)(file.0, to))?;
                let how = (api.ingestexternalfileoptions_create)();
                let how = Object(how, api.ingestexternalfileoptions_destroy);
                (api.ingestexternalfileoptions_set_move_files)(how.0, 1);
                let names = [name.as_ptr()];
                api.checked(|to| {
                    (api.ingest_external_file)(self.db.0, names.as_ptr(), 1, how.0, to)
                })?;
            }
        }
        Ok(())
    }

    fn read(&self, reads: &mut Reads<'_>) -> Result<()> {
        let api = self.api;
        let db = self.db.0;
        // SAFETY: the snapshot is released after its only reader.
        unsafe {
            let snapshot = (api.create_snapshot)(db);
            let options = Object((api.readoptions_create)(), api.readoptions_destroy);
            (api.readoptions_set_snapshot)(options.0, snapshot);
            let result = reads(&RocksReader { api, db, options });
            (api.release_snapshot)(db, snapshot);
            result
        }
    }

    fn checkpoint(&mut self) -> Result<()> {
        let api = self.api;
        // SAFETY: see the head of this file.
        unsafe {
            let waiting = Object((api.flushoptions_create)(), api.flushoptions_destroy);
            api.checked(|to| (api.flush)(self.db.0, waiting.0, to))?;
        }
        let work = [
            c"rocksdb.compaction-pending",
            c"rocksdb.num-running-compactions",
        ];
        wait_while(|| {
            work.iter().any(|it| self.has(it)) && !self.has(c"rocksdb.background-errors")
        });
        Ok(())
    }

    fn compact(&mut self) -> Result<Option<&'static str>> {
        // SAFETY: null means no bound.
        unsafe { (self.api.compact_range)(self.db.0, null(), 0, null(), 0) };
        Ok(Some("compaction of all keys"))
    }
}

struct RocksReader {
    api: &'static Api,
    db: Handle,
    options: Object,
}

impl Snapshot for RocksReader {
    fn get(&self, key: &[u8], found: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let api = self.api;
        let db = self.db;
        let options = self.options.0;
        // SAFETY: the value is pinned until it is destroyed.
        unsafe {
            let value =
                api.checked(|to| (api.get_pinned)(db, options, key.as_ptr(), key.len(), to))?;
            if !value.is_null() {
                found(Object(value, api.pinnableslice_destroy).bytes(api.pinnableslice_value));
            }
            Ok(!value.is_null())
        }
    }

    fn scan(&self, from: &[u8], limit: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<()> {
        let api = self.api;
        // SAFETY: an entry is read only while the iterator is valid, and before it moves.
        unsafe {
            let at = (api.create_iterator)(self.db, self.options.0);
            let at = Object(at, api.iter_destroy);
            (api.iter_seek)(at.0, from.as_ptr(), from.len());
            for _ in (0..limit).take_while(|_| (api.iter_valid)(at.0) != 0) {
                visit(at.bytes(api.iter_key), at.bytes(api.iter_value));
                (api.iter_next)(at.0);
            }
            api.checked(|to| (api.iter_get_error)(at.0, to))
        }
    }
}
