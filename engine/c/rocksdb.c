/* RocksDB as a storage engine, on the system's library. With -DBLOBDB it is BlobDB, which keeps
 * values apart from their keys:
 *
 *     cc -O2 -shared -fPIC rocksdb.c -o rocksdb.so -lrocksdb
 *     cc -O2 -shared -fPIC rocksdb.c -o blobdb.so -lrocksdb -DBLOBDB
 *
 * Varve's log makes a write durable, so RocksDB's own is off. A sync flushes the memtable. Each write
 * is in one memtable, so a crash returns to the state after some write.
 *
 * Its settings are `cache_mib`, `options_file` with an OPTIONS file in place of SETTINGS, and all of
 * RocksDB's own options, such as `write_buffer_size=128M`. */
#include <errno.h>
#include <limits.h>
#include <rocksdb/c.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "varve_engine.h"

#ifdef BLOBDB
#define NAME "blobdb"
#define BLOB_SETTINGS "enable_blob_files=true;min_blob_size=65;enable_blob_garbage_collection=true"
#else
#define NAME "rocksdb"
#define BLOB_SETTINGS ""
#endif

/* Those that "Setup Options and Basic Tuning" in RocksDB's wiki recommends, without compression.
 * Each sync adds lines to LOG and a record to MANIFEST, so both get a limit. */
static const char SETTINGS[] =
    "compression=kNoCompression;max_background_jobs=6;"
    "bytes_per_sync=1048576;level_compaction_dynamic_level_bytes=true;"
    "max_log_file_size=4194304;keep_log_file_num=4;max_manifest_file_size=4194304;"
    "block_based_table_factory={filter_policy=bloomfilter:10:false}";

/* These override an OPTIONS file, which may have the folders and the order of another database. */
static const char OVERRIDES[] = "create_if_missing=true;error_if_exists=false;wal_dir=;db_log_dir=;"
                                "comparator=leveldb.BytewiseComparator";

#define CACHE_MIB "1024"

/* The options of the database, and those of its only column family. */
typedef struct {
    rocksdb_options_t *of_db, *of_family;
} all_options;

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
    if (strstr(message, "Invalid argument")) code = EINVAL;
    if (strstr(message, "Corruption")) code = EBADMSG;
    if (strstr(message, "No space left")) code = ENOSPC;
    rocksdb_free(message);
    return code;
}

static int refuse(const char *name, const char *value, const char *why, varve_error *error) {
    snprintf(error->text, sizeof error->text, "invalid setting %s=%s: %s", name, value, why);
    return EINVAL;
}

static const char *value_of(const char *name, const varve_setting *settings, size_t count) {
    for (size_t at = 0; at < count; at++) {
        if (strcmp(settings[at].name, name) == 0) return settings[at].value;
    }
    return NULL;
}

/* Refuses settings that RocksDB takes, but that would not do what they say. */
static int check_settings(const varve_setting *settings, size_t count, varve_error *error) {
    for (size_t at = 0; at < count; at++) {
        varve_setting it = settings[at];
        char unit[2];
        if (strcmp(it.name, "comparator") == 0) {
            return refuse(it.name, it.value, "keys must be in the order of their bytes", error);
        }
        if (sscanf(it.value, "%*[0-9].%*[0-9]%1[kKmMgGtT]", unit) == 1) {
            return refuse(it.name, it.value, "give a whole number, in a smaller unit", error);
        }
    }
    return 0;
}

/* Applies a string of options, unless an earlier step has left a message. */
static void apply(all_options options, const char *text, char **message) {
    if (!*message) rocksdb_get_options_from_string(options.of_db, text, options.of_db, message);
    if (!*message) rocksdb_get_options_from_string(options.of_family, text, options.of_family, message);
}

/* Copies a text file without its byte order mark. Returns 0 or an errno. */
static int copy_text(const char *from, const char *to) {
    enum { MAX_BYTES = 4 << 20 };
    FILE *file = fopen(from, "r");
    if (!file) return errno;
    char *text = calloc(MAX_BYTES, 1);
    size_t length = text ? fread(text, 1, MAX_BYTES, file) : 0;
    int code = !text || ferror(file) ? errno : length == MAX_BYTES ? EFBIG : 0;
    fclose(file);
    if (code == 0) {
        text[length++] = '\n'; /* RocksDB ignores a last line without one. */
        size_t mark = memcmp(text, "\xef\xbb\xbf", 3) == 0 ? 3 : 0;
        file = fopen(to, "w");
        if (!file || fwrite(text + mark, 1, length - mark, file) < length - mark) code = errno;
        if (file && fclose(file) != 0) code = errno;
    }
    free(text);
    return code;
}

/* Reads an OPTIONS file. RocksDB finds one only by such a name, so it reads a copy in `folder`. */
static int read_options(const char *file, const char *folder, rocksdb_cache_t *cache,
                        all_options *options, varve_error *error) {
    char copy[PATH_MAX];
    if (snprintf(copy, sizeof copy, "%s/OPTIONS-1", folder) >= (int)sizeof copy) return ENAMETOOLONG;
    int code = copy_text(file, copy);
    if (code != 0) return refuse("options_file", file, strerror(code), error);
    char *message = NULL, **names;
    size_t count;
    rocksdb_options_t *of_db, **of_families;
    rocksdb_env_t *env = rocksdb_create_default_env();
    rocksdb_load_latest_options(folder, env, false, cache, &of_db, &count, &names, &of_families, &message);
    rocksdb_env_destroy(env);
    unlink(copy);
    if (message) {
        code = refuse("options_file", file, message, error);
        rocksdb_free(message);
        return code;
    }
    *options = (all_options){rocksdb_options_create_copy(of_db), rocksdb_options_create_copy(*of_families)};
    rocksdb_load_latest_options_destroy(of_db, names, of_families, count);
    return 0;
}

static all_options default_options(rocksdb_cache_t *cache, size_t cache_bytes, char **message) {
    all_options options = {rocksdb_options_create(), rocksdb_options_create()};
    rocksdb_block_based_table_options_t *tables = rocksdb_block_based_options_create();
    rocksdb_block_based_options_set_block_cache(tables, cache);
    rocksdb_options_set_block_based_table_factory(options.of_family, tables);
    rocksdb_block_based_options_destroy(tables);
    /* A small cache means little memory, into which two memtables must fit as well. */
    size_t memtable = cache_bytes / 3 < 4 << 20 ? 4 << 20 : cache_bytes / 3;
    if (memtable < 64 << 20) rocksdb_options_set_write_buffer_size(options.of_family, memtable);
    apply(options, SETTINGS, message);
    return options;
}

static void apply_settings(all_options options, const varve_setting *settings, size_t count, char **message) {
    for (size_t at = 0; at < count; at++) {
        varve_setting it = settings[at];
        if (strcmp(it.name, "cache_mib") == 0 || strcmp(it.name, "options_file") == 0) continue;
        char text[strlen(it.name) + strlen(it.value) + 2];
        snprintf(text, sizeof text, "%s=%s", it.name, it.value);
        apply(options, text, message);
    }
}

static rocksdb_t *open_family(all_options options, const char *path, char **message) {
    const char *name = "default";
    const rocksdb_options_t *of_family = options.of_family;
    rocksdb_column_family_handle_t *family;
    rocksdb_t *db = rocksdb_open_column_families(options.of_db, path, 1, &name, &of_family, &family, message);
    if (db) rocksdb_column_family_handle_destroy(family);
    return db;
}

static int open_with_settings(const char *folder, const varve_setting *settings, size_t count,
                              void **db, varve_error *error) {
    /* RocksDB has a file LOCK too, so it gets a folder of its own. */
    char path[PATH_MAX];
    if (snprintf(path, sizeof path, "%s/db", folder) >= (int)sizeof path) return ENAMETOOLONG;
    int code = check_settings(settings, count, error);
    if (code != 0) return code;
    const char *size = value_of("cache_mib", settings, count);
    char *end, *message = NULL;
    size_t mib = strtoull(size ? size : CACHE_MIB, &end, 10);
    if (*end || end == size || mib > 1 << 30) return refuse("cache_mib", size, "give a number", error);

    rocksdb_cache_t *cache = rocksdb_cache_create_lru(mib << 20);
    const char *file = value_of("options_file", settings, count);
    all_options options = {NULL, NULL};
    if (file) code = read_options(file, folder, cache, &options, error);
    else options = default_options(cache, mib << 20, &message);
    if (code == 0) {
        rocksdb_options_set_blob_cache(options.of_family, cache);
        apply(options, OVERRIDES, &message);
        apply(options, BLOB_SETTINGS, &message);
        apply_settings(options, settings, count, &message);
        bool drops_data = rocksdb_options_get_compaction_style(options.of_family) == rocksdb_fifo_compaction;
        if (!message && drops_data) message = strdup("Invalid argument: FIFO compaction drops data");
        if (!message) *db = open_family(options, path, &message);
        rocksdb_options_destroy(options.of_db);
        rocksdb_options_destroy(options.of_family);
        code = outcome(message, error);
    }
    rocksdb_cache_destroy(cache);
    return code;
}

static int open_database(const char *folder, void **db, varve_error *error) {
    return open_with_settings(folder, NULL, 0, db, error);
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
    rocksdb_readoptions_set_total_order_seek(options, 1);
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
    .open_with_settings = open_with_settings,
};
