"""Every use of the operating system that is not portable. Only Linux is implemented.

Each module covers one subject, and its public names are the contract that `tests/system/` holds. Another system is
added behind the same names, chosen by `sys.platform` at import. This file imports nothing, so a program loads only
the subjects that it uses. The package imports nothing from the rest of dibs.

    forks, identity          what every program needs; they import on any system
    files, mounts, locks     private and durable files, their file systems, and locks that end with their process
    polling, fifos           wake-ups within a process and between processes
    children, parent         a supervisor's side of a child process, and the child's side
    signals, state           signals, and the kernel's state that a job can change
    processes, cpus          facts, each of which may be unknown
    pipes, terminal          shared output, and keyboard input
"""
