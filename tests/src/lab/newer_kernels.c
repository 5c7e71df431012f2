// Lets criu 4.1 work on kernels that are newer than it is. Loaded by `tests/criu`, for tests only.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>

// Since Linux 6.16 only Unix sockets have these two options. On others they were always off.
int getsockopt(int socket, int level, int name, void *value, socklen_t *length) {
    int result = syscall(SYS_getsockopt, socket, level, name, value, length);
    if (result < 0 && errno == EOPNOTSUPP && level == SOL_SOCKET && (name == SO_PASSCRED || name == SO_PASSSEC)) {
        memset(value, 0, *length);
        return 0;
    }
    return result;
}

// Linux 7 has no UDP-Lite. A request for such sockets becomes one for TCP sockets in no state, which finds none.
ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    if (message->msg_namelen == sizeof(struct sockaddr_nl) && message->msg_iovlen == 1 &&
        message->msg_iov[0].iov_len >= NLMSG_LENGTH(sizeof(struct inet_diag_req_v2))) {
        struct nlmsghdr *header = message->msg_iov[0].iov_base;
        struct inet_diag_req_v2 *request = NLMSG_DATA(header);
        if (header->nlmsg_type == SOCK_DIAG_BY_FAMILY && request->sdiag_protocol == IPPROTO_UDPLITE) {
            request->sdiag_protocol = IPPROTO_TCP;
            request->idiag_states = 0;
        }
    }
    return syscall(SYS_sendmsg, socket, message, flags);
}
