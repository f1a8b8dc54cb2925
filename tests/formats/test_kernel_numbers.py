"""The numbers and layouts that we pass to Linux by hand are those of the kernel's headers.

`CC` names another compiler, such as `aarch64-linux-gnu-gcc`. Nothing is run, so any target works.
"""

import os
import re
import shlex
import shutil
import struct
import subprocess

import pytest

from meshswarm.agent.network import programs
from meshswarm.agent.runtimes.docker.engine import connection
from meshswarm.agent.runtimes.process import output
from meshswarm.agent.volumes import folders
from meshswarm.features.standby.agent import deputy
from meshswarm.features.standby.agent.mirror import batch, kernel
from meshswarm.features.standby.agent.old_pool import btrfs
from meshswarm.formats import linux_calls
from meshswarm.mesh import connections
from meshswarm.node import process_files
from meshswarm.pacing import wall_clock

HEADERS = """stddef.h sys/socket.h asm/unistd.h linux/btrfs.h linux/btrfs_tree.h linux/falloc.h
linux/fcntl.h linux/fs.h linux/in.h linux/memfd.h linux/netlink.h linux/prctl.h linux/sched.h
linux/tcp.h linux/loop.h linux/fiemap.h linux/aio_abi.h sys/timex.h linux/bpf.h"""

NUMBERS = {
    "__NR_pidfd_open": linux_calls._PIDFD_OPEN,
    "__NR_pidfd_send_signal": linux_calls._PIDFD_SEND_SIGNAL,
    "MFD_CLOEXEC": 1,
    "PR_SET_PDEATHSIG": process_files.PR_SET_PDEATHSIG,
    "TIME_ERROR": wall_clock.TIME_ERROR,
    "sizeof(struct timex) <= 512": 1,
    "AT_FDCWD": folders._AT_FDCWD,
    "RENAME_EXCHANGE": folders._RENAME_EXCHANGE,
    "NETLINK_NETFILTER": programs._NETLINK_NETFILTER,
    "IP_FREEBIND": deputy._IP_FREEBIND,
    "FALLOC_FL_KEEP_SIZE": output.FALLOC_FL_KEEP_SIZE,
    "FALLOC_FL_PUNCH_HOLE": output.FALLOC_FL_PUNCH_HOLE,
    "BPF_TCP_ESTABLISHED": connections._ESTABLISHED,
    "BPF_TCP_CLOSE_WAIT": connections._CLOSE_WAIT,
    "offsetof(struct tcp_info, tcpi_bytes_received) + 8": connections._INFO_BYTES,
    "__NR_io_setup": batch._IO_SETUP,
    "__NR_io_destroy": batch._IO_DESTROY,
    "__NR_io_submit": batch._IO_SUBMIT,
    "__NR_io_getevents": batch._IO_GETEVENTS,
    "IOCB_CMD_PWRITE": batch._PWRITE,
    "FIEMAP_EXTENT_SHARED": kernel._SHARED,
    "FS_IOC_SETFSLABEL": kernel._FS_IOC_SETFSLABEL,
    "FS_IOC_FIEMAP": kernel._FIEMAP,
    "LOOP_CONFIGURE": kernel._LOOP_CONFIGURE,
    "LOOP_CTL_GET_FREE": kernel._LOOP_CTL_GET_FREE,
    "LOOP_GET_STATUS64": kernel._LOOP_GET_STATUS64,
    "BTRFS_FIRST_FREE_OBJECTID": btrfs._FIRST_INODE,
    "BTRFS_IOC_GET_SUBVOL_ROOTREF": btrfs._GET_SUBVOL_ROOTREF,
    "BTRFS_IOC_FS_INFO": btrfs._FS_INFO,
    "BTRFS_IOC_DEV_INFO": btrfs._DEV_INFO,
}

LAYOUTS = {
    "btrfs_ioctl_get_subvol_rootref_args": (btrfs._ROOTREFS, "num_items"),
    "btrfs_ioctl_fs_info_args": (btrfs._FILE_SYSTEM_INFO, "fsid"),
    "btrfs_ioctl_dev_info_args": (btrfs._DEVICE_INFO, "devid bytes_used total_bytes"),
    "iocb": (batch._REQUEST, "aio_data aio_lio_opcode aio_fildes aio_buf aio_nbytes aio_offset"),
    "io_event": (batch._EVENT, "data res"),
    "ucred": (connection._CREDENTIALS, "pid uid gid"),
    "linger": (struct.Struct("ii"), "l_onoff l_linger"),
}


def facts_of(name, layout, members):
    """Yield C expressions for the size of a structure and the places of its members."""
    offset, names = 0, members.split()
    for part in re.findall(r"\d*[a-zA-Z]", layout.format):
        size = struct.calcsize(part)
        if not part.endswith("x"):
            member = names.pop(0)
            yield f"offsetof(struct {name}, {member})", offset
            yield f"sizeof(((struct {name} *) 0)->{member})", size
        offset += size
    yield f"sizeof(struct {name})", layout.size


def test_numbers_and_layouts_are_those_of_the_headers():
    compiler = shlex.split(os.environ.get("CC", "cc"))
    if not shutil.which(compiler[0]):
        pytest.skip("there is no C compiler")
    facts = [
        *NUMBERS.items(),
        *(x for name, layout in LAYOUTS.items() for x in facts_of(name, *layout)),
    ]
    lines = [f"#include <{header}>" for header in HEADERS.split()]
    lines += [f'_Static_assert(({what}) == {value}, "{what}");' for what, value in facts]
    command = [*compiler, "-D_GNU_SOURCE", "-fsyntax-only", "-xc", "-"]
    done = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True)
    assert 0 == done.returncode, done.stderr
