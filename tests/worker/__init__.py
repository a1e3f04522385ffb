"""What task code and operators can expect of a real worker, whatever the broker."""
