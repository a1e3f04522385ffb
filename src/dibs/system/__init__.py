"""Every use of the operating system that is not portable, for Linux, macOS and Windows.

Each module covers one subject, and its public names are the contract that `tests/system/` holds. It chooses by
`sys.platform`: in place if the difference is small, and otherwise between the files of the same name in `posix/` and
`windows/`. This file imports nothing, so a program loads only the subjects that it uses. The package imports nothing
from the rest of dibs.

    forks, identity          what every program needs
    files, mounts, locks     private and durable files, their file systems, and locks that end with their process
    synced_folders           the folders of OneDrive, iCloud Drive and the like
    polling, fifos           wake-ups within a process and between processes
    pollable                 the types of what `polling` waits for
    waits                    long waits that Ctrl-C can interrupt
    children, parent         a supervisor's side of a child process, and the child's side
    tether                   a worker that stops with the program that runs it
    forking                  children that another child forks
    sockets, permits, loops  the channels between those two, and reading one from any event loop
    signals, state           signals, and the kernel's state that a job can change
    processes, cpus          facts, each of which may be unknown
    thread_stacks            the frames of other threads
    libraries                functions of C libraries
    pipes, terminal          shared output, and keyboard input
"""
