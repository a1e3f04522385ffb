"""Resources of the process: threads, descriptors, and cleanup at exit."""
