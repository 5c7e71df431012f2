// Works like a database in the folder that its argument names, once that is a writable file system of its own. Appends
// numbered records to one file and makes a file for each. Syncs both, and then acknowledges the record by UDP.
#include <arpa/inet.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum { RECORD_BYTES = 32, PORT = 9999, PAUSE_US = 200000 };

static void must(int holds, const char *what) {
    if (!holds) {
        perror(what);
        // It stays alive, so that only the node can notice a file system that has failed.
        for (;;) pause();
    }
}

int main(int count, char **words) {
    struct stat root, own;
    must(count >= 3 && !stat("/", &root), "usage: records NAME FOLDER [SECONDS_BETWEEN_RECORDS]");
    while (stat(words[2], &own) || own.st_dev == root.st_dev || access(words[2], W_OK)) usleep(PAUSE_US);
    // An init passes no variables on, so the epoch is read from its own.
    char *variable = NULL;
    size_t room = 0;
    long epoch = 0;
    FILE *variables = fopen("/proc/1/environ", "r");
    while (variables && getdelim(&variable, &room, 0, variables) > 0) sscanf(variable, "QUORATE_EPOCH=%ld", &epoch);
    printf("epoch %ld writes\n", epoch);
    fflush(stdout);

    struct sockaddr_in lab = {AF_INET, htons(PORT), {inet_addr("10.9.1.254")}, {0}};
    int udp = socket(AF_INET, SOCK_DGRAM, 0), folder = open(words[2], O_RDONLY);
    int records = openat(folder, "records", O_RDWR | O_CREAT, 0644);
    must(records >= 0, "open");
    for (long number = lseek(records, 0, SEEK_END) / RECORD_BYTES;; number++) {
        char text[128];
        sprintf(text, "file-%ld", number);
        int file = openat(folder, text, O_WRONLY | O_CREAT, 0644);
        must(file >= 0 && !close(file), "create");
        sprintf(text, "%-15ld %-15ld\n", number, epoch);
        must(pwrite(records, text, RECORD_BYTES, number * RECORD_BYTES) == RECORD_BYTES, "write");
        must(!fsync(records) && !fsync(folder), "sync");
        int length = snprintf(text, sizeof text, "%.64s %ld %ld", words[1], number, epoch);
        sendto(udp, text, length, 0, (struct sockaddr *)&lab, sizeof lab);
        usleep(count > 3 ? atoi(words[3]) * 1000000 : PAUSE_US);
    }
}
