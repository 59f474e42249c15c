/* Stands in for the Linux program NAME in tests that run under Wine, which can start such a program but
 * neither wait for it nor kill it. The script SCRIPT runs the program, and holds a connection to this
 * process: when either side ends, so does the other. */
#include <winsock2.h>

#include <shlwapi.h>
#include <stdio.h>

int main(void) {
    WSADATA winsock;
    if (WSAStartup(MAKEWORD(2, 2), &winsock)) return 1;
    /* An inherited copy would keep the port. */
    SOCKET listener = WSASocketA(AF_INET, SOCK_STREAM, 0, NULL, 0, WSA_FLAG_NO_HANDLE_INHERIT);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int len = sizeof address;
    if (bind(listener, (struct sockaddr *)&address, len) || listen(listener, 1) ||
        getsockname(listener, (struct sockaddr *)&address, &len))
        return 1;

    static char command[32768]; /* Windows's limit */
    snprintf(command, sizeof command, "bridge %d %lu " NAME " %s", ntohs(address.sin_port),
             GetCurrentProcessId(), PathGetArgsA(GetCommandLineA()));
    STARTUPINFOA startup = {.cb = sizeof startup};
    PROCESS_INFORMATION process;
    if (!CreateProcessA("Z:" SCRIPT, command, NULL, NULL, FALSE, 0, NULL, NULL, &startup, &process)) return 1;

    char status = '1';
    recv(accept(listener, NULL, NULL), &status, 1, 0);
    return status != '0';
}
