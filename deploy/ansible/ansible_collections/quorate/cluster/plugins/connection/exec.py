"""Runs Ansible's commands and file transfers through `quoratectl container exec`, one process for each."""

from __future__ import annotations

import os
import posixpath
import selectors
import shlex
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from ansible.errors import AnsibleConnectionFailure, AnsibleError
from ansible.plugins.become import BecomeBase
from ansible.plugins.connection import ConnectionBase
from ansible.utils.display import Display

DOCUMENTATION = """
name: exec
short_description: Run tasks in containers of a Quorate cluster
description:
  - Runs tasks through C(quoratectl container exec), so a container needs no SSH server and no network.
  - C(quoratectl) must be on the PATH. It uses its login, or C(QUORATE_SERVERS) and C(QUORATE_TOKEN).
  - If the connection breaks or the container ends, the host is unreachable. The command is never repeated.
  - A program's exit code 255 is reported as 254.
author: Quorate developers
extends_documentation_fragment:
  - ansible.builtin.connection_pipelining
options:
  container:
    description: Name of the container, or C(@ID).
    type: string
    vars:
      - name: inventory_hostname
      - name: ansible_host
  remote_user:
    description: User in the container, by name or number.
    type: string
    default: root
    ini:
      - section: defaults
        key: remote_user
    env:
      - name: ANSIBLE_REMOTE_USER
    vars:
      - name: ansible_user
    cli:
      - name: user
    keyword:
      - name: remote_user
  timeout:
    description: Seconds to wait for the cluster to start a command, and again for a become method with a password.
    type: integer
    default: 10
    ini:
      - section: defaults
        key: timeout
    env:
      - name: ANSIBLE_TIMEOUT
    vars:
      - name: ansible_timeout
    cli:
      - name: timeout
"""

# With --exit-255, no program can end with this code.
UNREACHABLE = 255


class Connection(ConnectionBase):
    """A connection without state: each call reaches the container wherever it runs then."""

    transport = "quorate.cluster.exec"
    has_pipelining = True
    has_tty = False

    def exec_command(self, cmd: str, in_data: bytes | None = None, sudoable: bool = True) -> tuple[int, bytes, bytes]:
        """Return the exit code, output and errors of a shell command."""
        with self._start(cmd) as process:
            early_output = early_errors = b""
            # Ansible leaves out the become method if the user stays the same.
            if sudoable and self.become and self.become.expect_prompt() and self.become.success in cmd:
                early_output, early_errors = self._answer_prompt(process, self.become)
            output, errors = process.communicate(in_data)
            return exit_code(process, early_errors + errors), early_output + output, early_errors + errors

    def put_file(self, in_path: str, out_path: str) -> None:
        """Copy a file into the container. It gets its name only when it is complete."""
        partial = posixpath.join(posixpath.dirname(out_path), partial_name())
        try:
            with Path(in_path).open("rb") as source:
                script = f"""
                    partial={shlex.quote(partial)}
                    trap 'rm -f -- "$partial"' EXIT
                    trap 'exit 1' HUP
                    cat >"$partial" || exit
                    [ $(wc -c <"$partial") = {os.fstat(source.fileno()).st_size} ] ||
                        {{ echo 'the copy differs in size' >&2; exit 1; }}
                    mv -f -- "$partial" {shlex.quote(out_path)}
                """
                with self._start(script, source) as process:
                    check_transfer(process)
        except OSError as error:
            raise AnsibleError(f"cannot copy {in_path} to {out_path} in the container: {error}") from None

    def fetch_file(self, in_path: str, out_path: str) -> None:
        """Copy a file out of the container. It gets its name only when it is complete."""
        partial = Path(out_path).with_name(partial_name())
        try:
            with partial.open("xb") as target, self._start(f"cat <{shlex.quote(in_path)}") as process:
                assert process.stdout
                shutil.copyfileobj(process.stdout, target)
                check_transfer(process)
            partial.replace(out_path)
        except OSError as error:
            raise AnsibleError(f"cannot copy {in_path} in the container to {out_path}: {error}") from None
        finally:
            partial.unlink(missing_ok=True)

    def reset(self) -> None:
        """Do nothing: the next command connects anew."""

    def close(self) -> None:
        """Do nothing: no connection stays open."""

    def _connect(self) -> Connection:
        return self

    def _option(self, name: str) -> str:
        return str(self.get_option(name))  # type: ignore[no-untyped-call]

    @contextmanager
    def _start(self, script: str, stdin: IO[bytes] | int = subprocess.PIPE) -> Iterator[subprocess.Popen[bytes]]:
        """Start a shell script in the container. An exception in the block hangs up on it."""
        container, user = self._option("container"), self._option("remote_user")
        # Numbers work also in a container without /etc/passwd.
        options = [f"--user={'0:0' if user == 'root' else user}", f"--timeout={self._option('timeout')}s"]
        command = ["quoratectl", "container", "exec", "--exit-255", "--interactive", *options]
        command += ["--", container, "/bin/sh", "-c", script]
        Display().vvv(f"EXEC {shlex.join(command)}", host=container)
        try:
            process = subprocess.Popen(command, bufsize=0, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        except OSError as error:
            raise AnsibleConnectionFailure(f"cannot run quoratectl: {error}") from None
        with process:
            try:
                yield process
            finally:
                process.kill()

    def _answer_prompt(self, process: subprocess.Popen[bytes], become: BecomeBase) -> tuple[bytes, bytes]:
        """Send the password if it is asked for. Return the output and errors so far, once the command itself runs."""
        assert process.stdin and process.stdout and process.stderr
        deadline = time.monotonic() + 2 * int(self._option("timeout"))
        output, errors = bytearray(), bytearray()
        has_answered = False
        with selectors.DefaultSelector() as selector:
            selector.register(process.stdout, selectors.EVENT_READ, output)
            selector.register(process.stderr, selectors.EVENT_READ, errors)
            while not become.check_success(bytes(output)):
                if not selector.get_map():
                    exit_code(process, bytes(errors))
                    raise AnsibleError(f"{become.name} failed: {text(output + errors)}")
                if any(become.check_password_prompt(line) for line in bytes(errors).splitlines()):
                    if has_answered:
                        raise AnsibleError(f"incorrect {become.name} password")
                    has_answered = True
                    errors.clear()
                    # If the process has ended, its exit code tells why.
                    with suppress(BrokenPipeError):
                        process.stdin.write(os.fsencode(f"{become.get_option('become_pass')}\n"))
                events = selector.select(deadline - time.monotonic())
                if not events:
                    raise AnsibleError(f"timed out waiting for {become.name}: {text(output + errors)}")
                for key, _ in events:
                    if chunk := os.read(key.fd, 4096):
                        key.data.extend(chunk)
                    else:
                        selector.unregister(key.fd)
        return bytes(output), bytes(errors)


def exit_code(process: subprocess.Popen[bytes], errors: bytes) -> int:
    """Return the program's own exit code. Raise AnsibleConnectionFailure if there is none."""
    code = process.wait()
    if code == UNREACHABLE:
        raise AnsibleConnectionFailure(text(errors))
    if code < 0:
        raise AnsibleConnectionFailure(f"quoratectl was ended by signal {-code}")
    return code


def check_transfer(process: subprocess.Popen[bytes]) -> None:
    """Wait for the script of a transfer. Raise OSError with its errors if it has failed."""
    _, errors = process.communicate()
    if code := exit_code(process, errors):
        raise OSError(text(errors) or f"exit code {code}")


def partial_name() -> str:
    """Return a name for a file that is still being written."""
    return f".quorate-{uuid.uuid4().hex}"


def text(output: bytes | bytearray) -> str:
    """Return a program's output for an error message."""
    return output.decode(errors="replace").strip()
