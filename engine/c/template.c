/* The storage engine `template`: a sorted array in memory, which a sync writes to a file.
 *
 * Each write copies the array of pointers, so it suits up to about a million keys. Replace it by your
 * database, one function at a time, and keep the conformance suite passing. */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "varve_engine.h"

/* States share their entries, and the last owner frees each. */
typedef struct { atomic_size_t owners; size_t lengths[2]; char bytes[]; } entry;
typedef struct { atomic_size_t owners; size_t count; entry *entries[]; } state;
typedef struct { pthread_mutex_t lock; state *newest; int folder; } database;

static void *checked(void *memory) {
    if (!memory) abort();
    return memory;
}

static varve_bytes key_of(const entry *it) { return (varve_bytes){it->bytes, it->lengths[0]}; }

static varve_bytes value_of(const entry *it) {
    return (varve_bytes){it->bytes + it->lengths[0], it->lengths[1]};
}

static state *new_state(size_t room) {
    state *it = checked(calloc(1, sizeof(state) + room * sizeof(entry *)));
    it->owners = 1;
    return it;
}

/* Appends an entry, and returns the room for its key and value. */
static char *add(state *to, size_t key_length, size_t value_length) {
    entry *it = checked(malloc(sizeof(entry) + key_length + value_length));
    *it = (entry){1, {key_length, value_length}};
    to->entries[to->count++] = it;
    return it->bytes;
}

/* Returns the position of the first key that is not below `key`. */
static size_t find(const state *in, varve_bytes key) {
    size_t low = 0, high = in->count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (varve_compare(key_of(in->entries[middle]), key) < 0) low = middle + 1;
        else high = middle;
    }
    return low;
}

static bool is_at(const state *in, size_t at, varve_bytes key) {
    return at < in->count && varve_compare(key_of(in->entries[at]), key) == 0;
}

static int take_view(void *db, void **view, varve_error *error) {
    database *self = db;
    pthread_mutex_lock(&self->lock);
    self->newest->owners++;
    *view = self->newest;
    pthread_mutex_unlock(&self->lock);
    return 0;
}

static void release_view(void *db, void *view) {
    state *it = view;
    if (--it->owners > 0) return;
    for (size_t at = 0; at < it->count; at++)
        if (--it->entries[at]->owners == 0) free(it->entries[at]);
    free(it);
}

static int get(void *db, void *view, varve_bytes key, varve_visit *visit, void *context,
               varve_error *error) {
    state *in = view;
    size_t at = find(in, key);
    if (is_at(in, at, key)) visit(context, key, value_of(in->entries[at]));
    return 0;
}

static int scan(void *db, void *view, varve_bytes start, varve_bytes end, bool is_backward,
                varve_visit *visit, void *context, varve_error *error) {
    state *in = view;
    for (size_t low = find(in, start), high = find(in, end); low < high;) {
        entry *it = in->entries[is_backward ? --high : low++];
        if (!visit(context, key_of(it), value_of(it))) break;
    }
    return 0;
}

/* Merges the changes and the newest state into a new one. */
static int write_changes(void *db, const varve_change *changes, size_t count, varve_error *error) {
    database *self = db;
    state *old = self->newest, *next = new_state(old->count + count);
    size_t at = 0;
    for (const varve_change *it = changes;; it++) {
        for (size_t end = it < changes + count ? find(old, it->key) : old->count; at < end; at++) {
            old->entries[at]->owners++;
            next->entries[next->count++] = old->entries[at];
        }
        if (it == changes + count) break;
        if (is_at(old, at, it->key)) at++;
        if (it->is_removal) continue;
        char *bytes = add(next, it->key.length, it->value.length);
        memcpy(bytes, it->key.data, it->key.length);
        if (it->value.length > 0) memcpy(bytes + it->key.length, it->value.data, it->value.length);
    }
    pthread_mutex_lock(&self->lock);
    self->newest = next;
    pthread_mutex_unlock(&self->lock);
    release_view(db, old);
    return 0;
}

/* Writes a new file and renames it, so that a crash leaves either the old state or the new one. */
static int sync_file(void *db, varve_error *error) {
    int folder = ((database *)db)->folder;
    int descriptor = openat(folder, "map.new", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (descriptor < 0) return errno;
    FILE *file = checked(fdopen(descriptor, "w"));
    void *view;
    take_view(db, &view, error);
    const state *all = view;
    bool is_done = fwrite(&all->count, sizeof all->count, 1, file);
    for (size_t at = 0; is_done && at < all->count; at++) {
        const entry *it = all->entries[at];
        is_done = fwrite(it->lengths, sizeof it->lengths, 1, file) &&
                  fwrite(it->bytes, it->lengths[0] + it->lengths[1], 1, file);
    }
    is_done = is_done && fflush(file) == 0 && fsync(descriptor) == 0 &&
              renameat(folder, "map.new", folder, "map") == 0 && fsync(folder) == 0;
    int code = is_done ? 0 : errno;
    release_view(db, view);
    fclose(file);
    return code;
}

static void close_database(void *db) {
    database *self = db;
    release_view(db, self->newest);
    close(self->folder);
    free(self);
}

static int open_database(const char *path, void **db, varve_error *error) {
    int folder = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (folder < 0) return errno;
    int descriptor = openat(folder, "map", O_RDONLY | O_CLOEXEC);
    int code = descriptor < 0 && errno != ENOENT ? errno : 0;
    FILE *file = descriptor < 0 ? NULL : checked(fdopen(descriptor, "r"));
    size_t size = file ? lseek(descriptor, 0, SEEK_END) : 0, count = 0, lengths[2];
    if (file) rewind(file);
    if (file && (!fread(&count, sizeof count, 1, file) || count > size)) code = ferror(file) ? EIO : EBADMSG;
    state *all = new_state(code == 0 ? count : 0);
    while (code == 0 && all->count < count)
        if (!fread(lengths, sizeof lengths, 1, file) || lengths[0] > size || lengths[1] > size ||
            !fread(add(all, lengths[0], lengths[1]), lengths[0] + lengths[1], 1, file))
            code = ferror(file) ? EIO : EBADMSG;
    if (file) fclose(file);
    database *self = *db = checked(malloc(sizeof(database)));
    *self = (database){PTHREAD_MUTEX_INITIALIZER, all, folder};
    if (code == 0) return 0;
    snprintf(error->text, sizeof error->text, "cannot read all of the file `map`");
    close_database(self);
    return code;
}

const varve_engine_methods varve_engine = {
    .version = VARVE_ENGINE_VERSION,
    .name = "template",
    .open = open_database,
    .close = close_database,
    .write = write_changes,
    .sync = sync_file,
    .view = take_view,
    .release = release_view,
    .get = get,
    .scan = scan,
};
