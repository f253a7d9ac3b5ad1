/* The template behind a wrapper that breaks one rule of varve_engine.h. The environment variable FLAW
 * chooses the rule, and flaws.rs names the case that finds it. With any other value the engine is correct. */
#define _GNU_SOURCE
#include <limits.h>
#include <signal.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define FLAW getenv("FLAW")
/* Each use compares the strings only once. */
#define HAS(flaw) ({ \
    static _Atomic int answer; \
    if (!answer) answer = strcmp(FLAW, flaw) == 0 ? 1 : -1; \
    answer == 1; \
})
#define MIB (1 << 20)

static int flawed_fsync(int descriptor) {
    struct stat it;
    bool is_file = fstat(descriptor, &it) == 0 && S_ISREG(it.st_mode);
    return HAS("sync_skips_large_files") && is_file && it.st_size > MIB ? 0 : fsync(descriptor);
}

#define fsync flawed_fsync
#define varve_engine inner
#include "template.c"
#undef varve_engine

typedef struct {
    void *inner;
    char folder[PATH_MAX];
    const char *borrowed_folder;
    varve_bytes borrowed_value;
    pid_t writer;
    atomic_size_t writes, bytes, unsynced_bytes, syncs, views;
    atomic_int writing, syncing, getting, releasing;
    atomic_bool is_dirty, was_reopened;
} wrapped_db;

typedef struct {
    void *inner;
    pid_t creator;
    size_t writes, bytes, syncs; /* Those of the database when the view was taken. */
    atomic_int scans;
    bool is_live;
} wrapped_view;

typedef struct {
    varve_visit *visit;
    void *context;
    size_t visited;
} wrapped_visitor;

static const varve_bytes LOWEST = {"", 0}, HIGHEST = {"\xff", 1};
static wrapped_db *_Atomic last_opened;
static atomic_int running_scans;
static _Thread_local int depth;

static const char *path_of(const wrapped_db *db, const char *file) {
    static _Thread_local char path[2 * PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", db->folder, file);
    return path;
}

/* Writes to a file beside the template's. Returns an errno. */
static int write_note(const wrapped_db *db, const char *file) {
    static const char zeroes[4096];
    int descriptor = open(path_of(db, file), O_WRONLY | O_CREAT, 0600);
    int code = write(descriptor, zeroes, sizeof zeroes) < 0 ? errno : 0;
    close(descriptor);
    return code;
}

/* Stays in a call for a moment. Returns whether another thread was in it already. */
static bool meets_another(atomic_int *inside) {
    bool was_taken = atomic_fetch_add(inside, 1) > 0;
    usleep(1000);
    atomic_fetch_sub(inside, 1);
    return was_taken;
}

static int flawed_open(const char *folder, void **handle, varve_error *error) {
    wrapped_db *db = *handle = last_opened = calloc(1, sizeof *db);
    strcpy(db->folder, folder);
    db->borrowed_folder = folder;
    db->was_reopened = access(path_of(db, "map"), F_OK) == 0;
    if (HAS("open_starts_empty")) unlink(path_of(db, "map"));
    if (HAS("open_removes_the_lock")) unlink(path_of(db, "LOCK"));
    if (HAS("open_needs_a_close")) {
        if (access(path_of(db, "running"), F_OK) == 0) return EIO;
        write_note(db, "running");
    }
    if (HAS("open_is_not_atomic") && db->was_reopened) {
        char map[2 * PATH_MAX];
        strcpy(map, path_of(db, "map"));
        rename(map, path_of(db, "aside"));
        usleep(700000);
        rename(path_of(db, "aside"), map);
    }
    return inner.open(folder, &db->inner, error);
}

static void flawed_close(void *handle) {
    wrapped_db *db = handle;
    unlink(path_of(db, "running"));
    if (HAS("close_frees_nothing")) return;
    inner.close(db->inner);
    free(db);
}

/* Returns the key as the engine stores it. */
static varve_bytes stored_key(varve_bytes key) {
    if (HAS("keys_end_at_a_zero") && key.length > 1) key.length = strnlen(key.data, key.length);
    if (HAS("keys_lose_byte_2048") && key.length == VARVE_MAX_KEY_BYTES) key.length--;
    return key;
}

static int apply(wrapped_db *db, const varve_change *changes, size_t count, varve_error *error) {
    bool is_split = HAS("write_is_not_atomic") || (HAS("large_write_is_not_atomic") && count > 500);
    size_t half = is_split ? count / 2 : 0;
    if (half > 0) {
        inner.write(db->inner, changes, half, error);
        inner.sync(db->inner, error);
    }
    if (HAS("sync_sees_half_a_write")) {
        half = count / 2;
        inner.write(db->inner, changes, half, error);
        usleep(2000);
    }
    return inner.write(db->inner, changes + half, count - half, error);
}

static int flawed_write(void *handle, const varve_change *changes, size_t count, varve_error *error) {
    wrapped_db *db = handle;
    if (!db->writer) db->writer = gettid();
    if (HAS("write_needs_one_thread") && db->writer != gettid()) return EPERM;
    if (HAS("write_fails_beside_sync") && db->syncing) return EBUSY;
    if (HAS("late_write_fails_beside_sync") && db->syncing && db->bytes > 8 * MIB) return EBUSY;
    if (HAS("write_fails_beside_scan") && running_scans) return EBUSY;
    if (HAS("write_counts_in_16_bits")) count = (uint16_t)count;
    if (HAS("write_crashes")) raise(SIGKILL);
    if (HAS("write_exits")) _exit(0);
    while (HAS("write_spins")) sched_yield();
    varve_change *kept = calloc(count, sizeof *kept);
    size_t length = 0, bytes = 0;
    for (size_t at = 0; at < count; at++) {
        varve_change it = changes[at];
        bytes += it.value.length;
        if (HAS("values_have_24_bits")) it.value.length %= 16 * MIB;
        if (HAS("empty_value_removes") && it.value.length == 0) it.is_removal = true;
        if (HAS("removal_leaves_an_empty_value")) it.is_removal = false;
        if (HAS("write_ends_at_64_mib") && bytes > 64 * MIB) break;
        if (it.value.length == 200) db->borrowed_value = it.value;
        kept[length++] = it;
    }
    db->writing++;
    if (HAS("sync_fails_beside_write") || HAS("used_bytes_crashes_beside_write")) usleep(2000);
    int code = apply(db, kept, length, error);
    db->writing--;
    free(kept);
    db->writes++;
    db->bytes += bytes;
    db->unsynced_bytes += bytes;
    db->is_dirty = true;
    if (HAS("full_buffer_drops_the_file") && db->unsynced_bytes > 64 * MIB) unlink(path_of(db, "map"));
    return HAS("failed_write_stays") ? write_note(db, "journal") : code;
}

static bool skips_sync(wrapped_db *db) {
    if (HAS("sync_ends_after_64_mib")) return db->bytes > 64 * MIB;
    if (HAS("sync_ends_after_100_calls")) return db->syncs > 100;
    if (HAS("sync_ends_after_a_restart")) return db->was_reopened;
    if (HAS("sync_forgets_writes_beside_it")) return !db->is_dirty;
    if (HAS("failed_sync_is_not_repeated")) return !atomic_exchange(&db->is_dirty, false);
    if (HAS("databases_share_a_global")) return db != last_opened;
    return HAS("sync_does_nothing");
}

static int flawed_sync(void *handle, varve_error *error) {
    wrapped_db *db = handle;
    if (HAS("open_keeps_the_pointer") && access(db->borrowed_folder, F_OK) != 0) return errno;
    if (HAS("sync_fails_beside_write") && db->writing) return EBUSY;
    db->syncs++;
    db->unsynced_bytes = 0;
    if (skips_sync(db)) return 0;
    db->syncing++;
    int code = inner.sync(db->inner, error);
    /* The pauses let other threads run here, however busy the machine is. */
    if (strstr(FLAW, "beside_sync")) usleep(100000);
    if (HAS("sync_forgets_writes_beside_it")) {
        usleep(200000);
        db->is_dirty = false;
    }
    db->syncing--;
    if (HAS("sync_ignores_errors") || (HAS("sync_ignores_a_full_disk") && code == ENOSPC)) return 0;
    return HAS("late_sync_ignores_errors") && db->bytes > 2 * MIB ? 0 : code;
}

static int flawed_view(void *handle, void **result, varve_error *error) {
    wrapped_db *db = handle;
    if (HAS("view_fails_beside_sync") && db->syncing) return EBUSY;
    if (HAS("views_end_at_1024") && db->views == 1024) return EMFILE;
    db->views++;
    wrapped_view *view = *result = malloc(sizeof *view);
    *view = (wrapped_view){NULL, gettid(), db->writes, db->bytes, db->syncs, 0, HAS("view_changes")};
    return inner.view(db->inner, &view->inner, error);
}

static int flawed_scrub_view(void *handle, void **result, varve_error *error) {
    int code = flawed_view(handle, result, error);
    if (HAS("scrub_view_changes")) ((wrapped_view *)*result)->is_live = true;
    return code;
}

static void flawed_release(void *handle, void *it) {
    wrapped_db *db = handle;
    wrapped_view *view = it;
    if (HAS("release_needs_its_thread") && view->creator != gettid()) raise(SIGKILL);
    if (HAS("release_crashes_beside_sync") && db->syncing) raise(SIGKILL);
    if (HAS("release_crashes_beside_release") && meets_another(&db->releasing)) raise(SIGKILL);
    db->views--;
    inner.release(db->inner, view->inner);
    free(view);
}

/* Returns the template's view for a read. A flaw takes the newest one, and leaks it. */
static void *state_to_read(wrapped_db *db, wrapped_view *view) {
    void *it = view->inner;
    if (view->is_live || (HAS("view_ends_after_10000_writes") && db->writes - view->writes > 10000) ||
        (HAS("view_ends_after_100_syncs") && db->syncs - view->syncs > 100) ||
        (HAS("view_ends_after_64_mib") && db->bytes - view->bytes > 64 * MIB))
        inner.view(db->inner, &it, &(varve_error){""});
    return it;
}

static bool pass_on(void *context, varve_bytes key, varve_bytes value) {
    static char shared[4096];
    static _Thread_local char own[sizeof shared];
    wrapped_visitor *to = context;
    char *buffer = HAS("threads_share_a_buffer") ? shared : HAS("reads_share_a_buffer") ? own : NULL;
    if (buffer && value.length <= sizeof shared) value.data = memcpy(buffer, value.data, value.length);
    bool wants_more = to->visit(to->context, key, value);
    if (++to->visited == 100000 && HAS("scan_ends_early")) return false;
    return wants_more || HAS("scan_ignores_a_stop");
}

static int flawed_get(void *handle, void *view, varve_bytes key, varve_visit *visit, void *context,
                      varve_error *error) {
    wrapped_db *db = handle;
    while (HAS("get_deadlocks_in_a_visitor") && depth > 0) pause();
    if (HAS("get_fails_in_a_visitor") && depth > 0) return EDEADLK;
    if (HAS("get_fails_beside_get") && meets_another(&db->getting)) return EBUSY;
    if (HAS("get_fails_beside_sync") && db->syncing) return EBUSY;
    if (HAS("write_keeps_the_pointer") && db->borrowed_value.data && key.data[key.length - 1] == 99) {
        visit(context, key, db->borrowed_value);
        return 0;
    }
    wrapped_visitor to = {visit, context, 0};
    void *in = state_to_read(db, view);
    if (HAS("get_takes_the_next_key")) return inner.scan(db->inner, in, key, HIGHEST, false, visit, context, error);
    int code = inner.get(db->inner, in, stored_key(key), pass_on, &to, error);
    return HAS("missing_key_is_an_error") && to.visited == 0 ? ENOENT : code;
}

/* Returns the next possible key after `key`, in `room`. */
static varve_bytes key_after(varve_bytes key, char *room) {
    memcpy(room, key.data, key.length);
    room[key.length] = 0;
    return (varve_bytes){room, key.length + 1};
}

static int flawed_scan(void *handle, void *it, varve_bytes start, varve_bytes end, bool is_backward,
                       varve_visit *visit, void *context, varve_error *error) {
    wrapped_db *db = handle;
    wrapped_view *view = it;
    char room[VARVE_MAX_KEY_BYTES + 2];
    if (HAS("scan_fails_in_a_visitor") && depth > 0) return EDEADLK;
    if (HAS("view_has_one_reader") && view->scans > depth) return EBUSY;
    if (HAS("scan_refuses_an_empty_start") && start.length == 0) return EINVAL;
    if (HAS("scan_cuts_a_long_start") && start.length > VARVE_MAX_KEY_BYTES) start.length--;
    if (HAS("scan_cuts_a_long_end") && end.length > VARVE_MAX_KEY_BYTES) end.length--;
    if (HAS("scan_skips_its_start")) start = key_after(start, room);
    if (HAS("scan_includes_its_end")) end = key_after(end, room);
    if (HAS("scan_only_ascends")) is_backward = false;
    if (HAS("bounds_compare_as_signed") && start.length > 1 && (signed char)start.data[1] < 0)
        start.length = 1;
    wrapped_visitor to = {visit, context, 0};
    depth++;
    view->scans++;
    running_scans++;
    int code = inner.scan(db->inner, state_to_read(db, view), start, end, is_backward, pass_on, &to, error);
    depth--;
    view->scans--;
    running_scans--;
    return code;
}

static uint64_t flawed_used_bytes(void *handle) {
    wrapped_db *db = handle;
    if (HAS("used_bytes_crashes_beside_write") && db->writing) raise(SIGKILL);
    return HAS("used_bytes_exceed_the_files") ? 100 * db->bytes : 0;
}

static bool add_one(void *sum, varve_bytes key, varve_bytes value) { return ++*(uint64_t *)sum; }

static uint64_t flawed_count(void *handle, void *it) {
    wrapped_db *db = handle;
    void *in = ((wrapped_view *)it)->inner;
    varve_error error;
    if (HAS("count_ignores_its_view")) {
        usleep(2000);
        inner.view(db->inner, &in, &error);
    }
    uint64_t sum = HAS("count_is_wrong");
    inner.scan(db->inner, in, LOWEST, HIGHEST, false, add_one, &sum, &error);
    return sum;
}

const varve_engine_methods varve_engine = {
    .version = VARVE_ENGINE_VERSION,
    .name = "flawed",
    .open = flawed_open,
    .close = flawed_close,
    .write = flawed_write,
    .sync = flawed_sync,
    .view = flawed_view,
    .release = flawed_release,
    .get = flawed_get,
    .scan = flawed_scan,
    .used_bytes = flawed_used_bytes,
    .count = flawed_count,
    .scrub_view = flawed_scrub_view,
};
