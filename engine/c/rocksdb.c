/* RocksDB as a storage engine, on the system's library. With -DBLOBDB it is BlobDB, which keeps
 * values apart from their keys:
 *
 *     cc -O2 -shared -fPIC rocksdb.c -o rocksdb.so -lrocksdb
 *     cc -O2 -shared -fPIC rocksdb.c -o blobdb.so -lrocksdb -DBLOBDB
 *
 * Varve's log makes a write durable, so RocksDB's own is off. A sync flushes the memtable. Each write
 * is in one memtable, so a crash returns to the state after some write. */
#include <errno.h>
#include <limits.h>
#include <rocksdb/c.h>
#include <stdio.h>
#include <stdlib.h>

#include "varve_engine.h"

#ifdef BLOBDB
#define NAME "blobdb"
#define BLOB_SETTINGS ";enable_blob_files=true;min_blob_size=65;enable_blob_garbage_collection=true"
#else
#define NAME "rocksdb"
#define BLOB_SETTINGS ""
#endif

/* Those that "Setup Options and Basic Tuning" in RocksDB's wiki recommends, without compression.
 * Each sync adds lines to LOG and a record to MANIFEST, so both get a limit. */
static const char SETTINGS[] =
    "create_if_missing=true;compression=kNoCompression;max_background_jobs=6;"
    "bytes_per_sync=1048576;level_compaction_dynamic_level_bytes=true;"
    "max_log_file_size=4194304;keep_log_file_num=4;max_manifest_file_size=4194304;"
    "block_based_table_factory={block_cache=1G;filter_policy=bloomfilter:10:false}" BLOB_SETTINGS;

typedef struct {
    const rocksdb_snapshot_t *snapshot;
    rocksdb_readoptions_t *options;
    bool fills_cache;
} state;

/* Turns a message of RocksDB into an error, and frees it. NULL means success. */
static int outcome(char *message, varve_error *error) {
    if (!message) return 0;
    snprintf(error->text, sizeof error->text, "%s", message);
    int code = EIO;
    if (strstr(message, "Corruption")) code = EBADMSG;
    if (strstr(message, "No space left")) code = ENOSPC;
    rocksdb_free(message);
    return code;
}

static int open_database(const char *folder, void **db, varve_error *error) {
    /* RocksDB has a file LOCK too, so it gets a folder of its own. */
    char path[PATH_MAX];
    if (snprintf(path, sizeof path, "%s/db", folder) >= (int)sizeof path) return ENAMETOOLONG;
    char *message = NULL;
    rocksdb_options_t *defaults = rocksdb_options_create(), *options = rocksdb_options_create();
    rocksdb_get_options_from_string(defaults, SETTINGS, options, &message);
    if (!message) *db = rocksdb_open(options, path, &message);
    rocksdb_options_destroy(options);
    rocksdb_options_destroy(defaults);
    return outcome(message, error);
}

static void close_database(void *db) { rocksdb_close(db); }

static int write_changes(void *db, const varve_change *changes, size_t count, varve_error *error) {
    rocksdb_writebatch_t *batch = rocksdb_writebatch_create();
    for (const varve_change *it = changes; it < changes + count; it++) {
        varve_bytes key = it->key, value = it->value;
        if (it->is_removal) rocksdb_writebatch_delete(batch, key.data, key.length);
        else rocksdb_writebatch_put(batch, key.data, key.length, value.data, value.length);
    }
    char *message = NULL;
    rocksdb_writeoptions_t *options = rocksdb_writeoptions_create();
    rocksdb_writeoptions_disable_WAL(options, 1);
    rocksdb_write(db, options, batch, &message);
    rocksdb_writeoptions_destroy(options);
    rocksdb_writebatch_destroy(batch);
    return outcome(message, error);
}

static int flush(void *db, varve_error *error) {
    char *message = NULL;
    rocksdb_flushoptions_t *waiting = rocksdb_flushoptions_create();
    rocksdb_flush(db, waiting, &message);
    rocksdb_flushoptions_destroy(waiting);
    return outcome(message, error);
}

static int take_view(void *db, void **view, varve_error *error) {
    state *it = *view = malloc(sizeof(state));
    if (!it) return ENOMEM;
    *it = (state){rocksdb_create_snapshot(db), rocksdb_readoptions_create(), true};
    rocksdb_readoptions_set_snapshot(it->options, it->snapshot);
    return 0;
}

static int take_scrub_view(void *db, void **view, varve_error *error) {
    int code = take_view(db, view, error);
    if (code == 0) ((state *)*view)->fills_cache = false;
    return code;
}

static void release_view(void *db, void *view) {
    state *it = view;
    rocksdb_readoptions_destroy(it->options);
    rocksdb_release_snapshot(db, it->snapshot);
    free(it);
}

static int get(void *db, void *view, varve_bytes key, varve_visit *visit, void *context,
               varve_error *error) {
    char *message = NULL;
    rocksdb_pinnableslice_t *found =
        rocksdb_get_pinned(db, ((state *)view)->options, key.data, key.length, &message);
    if (found) {
        varve_bytes value;
        value.data = rocksdb_pinnableslice_value(found, &value.length);
        visit(context, key, value);
        rocksdb_pinnableslice_destroy(found);
    }
    return outcome(message, error);
}

static int scan(void *db, void *view, varve_bytes start, varve_bytes end, bool is_backward,
                varve_visit *visit, void *context, varve_error *error) {
    /* With its bounds, the iterator does not walk over the tombstones beyond them. */
    rocksdb_readoptions_t *options = rocksdb_readoptions_create();
    rocksdb_readoptions_set_snapshot(options, ((state *)view)->snapshot);
    rocksdb_readoptions_set_fill_cache(options, ((state *)view)->fills_cache);
    rocksdb_readoptions_set_iterate_lower_bound(options, start.data, start.length);
    rocksdb_readoptions_set_iterate_upper_bound(options, end.data, end.length);
    rocksdb_iterator_t *at = rocksdb_create_iterator(db, options);
    if (is_backward) rocksdb_iter_seek_to_last(at);
    else rocksdb_iter_seek_to_first(at);
    while (rocksdb_iter_valid(at)) {
        varve_bytes key, value;
        key.data = rocksdb_iter_key(at, &key.length);
        value.data = rocksdb_iter_value(at, &value.length);
        if (!visit(context, key, value)) break;
        if (is_backward) rocksdb_iter_prev(at);
        else rocksdb_iter_next(at);
    }
    char *message = NULL;
    rocksdb_iter_get_error(at, &message);
    rocksdb_iter_destroy(at);
    rocksdb_readoptions_destroy(options);
    return outcome(message, error);
}

const varve_engine_methods varve_engine = {
    .version = VARVE_ENGINE_VERSION,
    .name = NAME,
    .open = open_database,
    .close = close_database,
    .write = write_changes,
    .sync = flush,
    .view = take_view,
    .release = release_view,
    .get = get,
    .scan = scan,
    .scrub_view = take_scrub_view,
};
