/* Follows the template, whose methods are `inner`. Its settings give it known costs and faults. With
 * `log=1` it appends a line to the file `calls` for each key of the workload: g, s, p or d, and the key. */
#include <time.h>

static long has_log, write_us, get_cpu_us, extra_kib, blanks_scans, skips_entry, keeps_deleted, cache_mib;
static int calls, extra;

static void note(char kind, varve_bytes key) {
    if (has_log && key.length > 4 && key.data[1] == '0') dprintf(calls, "%c %.*s\n", kind, (int)key.length - 1, key.data + 1);
}

static long cpu_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static int known_open(const char *folder, const varve_setting *settings, size_t count, void **db,
                      varve_error *error) {
    struct { const char *name; long *value; } known[] = {
        {"log", &has_log}, {"write_us", &write_us}, {"get_cpu_us", &get_cpu_us}, {"extra_kib", &extra_kib},
        {"blanks_scans", &blanks_scans}, {"skips_entry", &skips_entry}, {"keeps_deleted", &keeps_deleted},
        {"cache_mib", &cache_mib}, {NULL, NULL}};
    for (size_t at = 0; at < count; at++) {
        size_t it = 0;
        while (known[it].name && strcmp(known[it].name, settings[at].name) != 0) it++;
        if (!known[it].name) {
            snprintf(error->text, sizeof error->text, "no setting %s", settings[at].name);
            return EINVAL;
        }
        *known[it].value = atol(settings[at].value);
    }
    calls = open("calls", O_WRONLY | O_CREAT | O_APPEND, 0600);
    dprintf(calls, "c %ld\n", cache_mib);
    extra = openat(open(folder, O_RDONLY), "extra", O_WRONLY | O_CREAT | O_APPEND, 0600);
    return inner.open(folder, db, error);
}

static int known_write(void *db, const varve_change *changes, size_t count, varve_error *error) {
    static char kib[1024] = {1};
    usleep(write_us);
    for (long at = 0; at < extra_kib; at++) {
        if (write(extra, kib, sizeof kib) < 0) return errno;
    }
    varve_change *kept = checked(calloc(count, sizeof *kept));
    size_t length = 0;
    for (size_t at = 0; at < count; at++) {
        note(changes[at].is_removal ? 'd' : 'p', changes[at].key);
        if (!(keeps_deleted && changes[at].is_removal)) kept[length++] = changes[at];
    }
    int code = inner.write(db, kept, length, error);
    free(kept);
    return code;
}

static int known_get(void *db, void *view, varve_bytes key, varve_visit *visit, void *context,
                     varve_error *error) {
    note('g', key);
    for (long end = cpu_us() + get_cpu_us; get_cpu_us && cpu_us() <= end;) {}
    return inner.get(db, view, key, visit, context, error);
}

typedef struct {
    varve_visit *visit;
    void *context;
    int seen;
} caller;

/* Only the third entry of a scan is wrong: missing, or in its last byte. */
static bool spoil(void *context, varve_bytes key, varve_bytes value) {
    caller *it = context;
    char copy[value.length + 1];
    memcpy(copy, value.data, value.length);
    if (++it->seen == 3 && skips_entry) return true;
    if (it->seen == 3 && blanks_scans) copy[value.length - 1] ^= 1;
    return it->visit(it->context, key, (varve_bytes){copy, value.length});
}

static int known_scan(void *db, void *view, varve_bytes start, varve_bytes end, bool is_backward,
                      varve_visit *visit, void *context, varve_error *error) {
    note('s', start);
    /* The check after a step begins at the first key, and gets the truth. */
    bool is_measured = start.length > 4 && memchr(start.data, '1', start.length);
    if (!is_measured) return inner.scan(db, view, start, end, is_backward, visit, context, error);
    return inner.scan(db, view, start, end, is_backward, spoil, &(caller){visit, context, 0}, error);
}

varve_engine_methods varve_engine;

__attribute__((constructor)) static void wrap(void) {
    varve_engine = inner;
    varve_engine.open_with_settings = known_open;
    varve_engine.write = known_write;
    varve_engine.get = known_get;
    varve_engine.scan = known_scan;
}
