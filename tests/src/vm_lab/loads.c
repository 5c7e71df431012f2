// `loads KIND FOLDER COUNT` runs one write load, and prints its seconds.
//
//   files       creates COUNT small files, and syncs once
//   remove      removes every second of those
//   sequential  writes COUNT MiB to the file `table`
//   random      writes COUNT random blocks of that file, and syncs once
//   overwrite   overwrites COUNT of its blocks, and syncs each, as a database does with its log
//   append      appends COUNT blocks to another file, and syncs each
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK = 4096, FILES_PER_FOLDER = 20 };
static char data[1 << 20];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static long must(long result) {
    if (result < 0) {
        perror("loads");
        exit(1);
    }
    return result;
}

static void on_small_files(int creates, long count) {
    char name[64];
    for (long number = 0; number < count; number++) {
        if (creates && number % FILES_PER_FOLDER == 0) {
            sprintf(name, "d%ld", number / FILES_PER_FOLDER);
            mkdir(name, 0755);
        }
        sprintf(name, "d%ld/f%ld", number / FILES_PER_FOLDER, number);
        if (creates) {
            int file = must(creat(name, 0644));
            must(write(file, data, 500 + rand() % 16000));
            close(file);
        } else if (number % 2) {
            must(unlink(name));
        }
    }
    must(syncfs(open(".", O_RDONLY)));
}

static void on_one_file(const char *kind, long count) {
    int appends = !strcmp(kind, "append");
    int file = must(open(appends ? "log" : "table", O_RDWR | O_CREAT, 0644));
    long blocks = lseek(file, 0, SEEK_END) / BLOCK;
    for (long number = 0; number < count; number++) {
        if (!strcmp(kind, "sequential")) {
            must(pwrite(file, data, sizeof data, number * sizeof data));
        } else if (!strcmp(kind, "random")) {
            must(pwrite(file, data, BLOCK, rand() % blocks * BLOCK));
        } else {
            must(pwrite(file, data, BLOCK, (appends ? blocks + number : number) * BLOCK));
            must(fdatasync(file));
        }
    }
    must(fsync(file));
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;
    const char *kind = argv[1];
    long count = atol(argv[3]);
    must(chdir(argv[2]));
    memset(data, 1 + getpid() % 255, sizeof data);

    double began = now();
    if (!strcmp(kind, "files") || !strcmp(kind, "remove")) {
        on_small_files(!strcmp(kind, "files"), count);
    } else {
        on_one_file(kind, count);
    }
    printf("%.3f\n", now() - began);
}
