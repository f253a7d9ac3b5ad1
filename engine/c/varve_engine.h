/* A storage engine for Varve, as a shared library in C or C++: version 2.
 *
 * The library defines the constant `varve_engine`. `varve --engine ./mine.so` loads it, and never
 * unloads it. The engine is one ordered map of byte strings. Varve adds batches, the write-ahead
 * log, revisions and a lock on the folder. ENGINES.md is the guide.
 *
 * Keys. They have 1 to VARVE_MAX_KEY_BYTES bytes, and are ordered as by varve_compare. A value may
 * be empty, or have many megabytes.
 *
 * Ownership. Each side frees only its own memory. Bytes that are passed to a function, in either
 * direction, are valid until that function returns. The pointer of empty bytes may be NULL.
 *
 * Threads. Any thread may call any function. `write`, `view` and `scrub_view` run one at a time, and
 * so does `sync`, but beside them. `get`, `scan`, `release`, `used_bytes` and `count` run on many
 * threads at once, and beside all others. Several may read the same view. A process may have several
 * databases open, in different folders.
 *
 * Errors. A function returns 0, or a positive errno such as EIO. It may also write a text to
 * `error`. A `write` that fails must have changed nothing. After ENOSPC or EDQUOT, Varve repeats a
 * `write` or `sync` later. Any other error of these two stops the node. No C++ exception or longjmp
 * may leave a function.
 *
 * Damage. Any function reports damaged files, such as a wrong checksum, as EBADMSG. A member of a
 * cluster then heals: it sets its files aside, and gets the store of another member.
 */
#ifndef VARVE_ENGINE_H
#define VARVE_ENGINE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#ifdef __cplusplus
extern "C" {
#endif

#define VARVE_ENGINE_VERSION 2
#define VARVE_MAX_KEY_BYTES 2048

typedef struct {
    const char *data;
    size_t length;
} varve_bytes;

typedef struct {
    varve_bytes key;
    varve_bytes value;
    bool is_removal; /* Then the value is empty. Only keys that exist are removed. */
} varve_change;

typedef struct {
    char text[512]; /* Empty at first. */
} varve_error;

typedef struct {
    const char *name;
    const char *value;
} varve_setting;

/* Takes an entry, and returns whether it wants the next one. It may call `get` and `scan` itself. */
typedef bool varve_visit(void *context, varve_bytes key, varve_bytes value);

typedef struct {
    /* VARVE_ENGINE_VERSION. It stays the first field in all versions. */
    uint32_t version;

    /* Up to 16 lower-case letters and digits. A store records it, and opens with no other name. */
    const char *name;

    /* Opens the database in an existing folder, or creates it, and sets `*db`. After a crash or a
     * power loss it has the state after some `write`, at or after the last `sync`. Varve has the
     * files LOCK, CHECKPOINT and CHECKPOINT.new in the same folder. */
    int (*open)(const char *folder, void **db, varve_error *error);

    /* Frees the database, after all its views. It need not sync. A node may end without it,
     * and runs no destructors or atexit functions of the library. */
    void (*close)(void *db);

    /* Makes all changes as one atomic step, without a sync. The keys ascend, and none repeats. */
    int (*write)(void *db, const varve_change *changes, size_t count, varve_error *error);

    /* Makes all writes durable that have returned. Varve then deletes its log up to there. */
    int (*sync)(void *db, varve_error *error);

    /* Sets `*view` to the state after the last `write`. Later writes do not change it. */
    int (*view)(void *db, void **view, varve_error *error);

    /* Frees a view. No call of `get` or `scan` uses it any more. */
    void (*release)(void *db, void *view);

    /* Calls `visit` once if the key exists. A missing key is no error. */
    int (*get)(void *db, void *view, varve_bytes key, varve_visit *visit, void *context,
               varve_error *error);

    /* Calls `visit` for each key from `start` to just below `end` until it returns false: in
     * ascending order, or descending if `is_backward`. `start` is below `end`. It may be empty, and
     * both may be one byte longer than the longest key. */
    int (*scan)(void *db, void *view, varve_bytes start, varve_bytes end, bool is_backward,
                varve_visit *visit, void *context, varve_error *error);

    /* Optional, may be NULL: returns how many bytes of the files are in use. */
    uint64_t (*used_bytes)(void *db);

    /* Optional, may be NULL: returns the number of keys in a view, for the integrity check. */
    uint64_t (*count)(void *db, void *view);

    /* Optional, may be NULL: like `view`, but reads of this view fill no cache.
     * The scrub scans all of it once a day, so that the engine verifies its files. */
    int (*scrub_view)(void *db, void **view, varve_error *error);

    /* Optional, may be NULL: takes the place of `open` if settings follow the path,
     * as in `--engine ./mine.so:a=1:b=2`. No name repeats. It refuses an unknown name or a wrong value
     * with EINVAL and a text. It must accept `cache_mib`, the size of its cache if it has one, because
     * the benchmarks give that to all engines. */
    int (*open_with_settings)(const char *folder, const varve_setting *settings, size_t count,
                              void **db, varve_error *error);
} varve_engine_methods;

__attribute__((visibility("default"))) extern const varve_engine_methods varve_engine;

/* Compares like memcmp. A key comes before the longer ones that begin with it. */
static inline int varve_compare(varve_bytes a, varve_bytes b) {
    size_t shorter = a.length < b.length ? a.length : b.length;
    int order = shorter == 0 ? 0 : memcmp(a.data, b.data, shorter);
    return order != 0 ? order : (a.length > b.length) - (a.length < b.length);
}

#ifdef __cplusplus
}
#endif

#endif
