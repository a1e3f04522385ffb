"""`dibs chaos`: kills random processes that use the user's broker, and accounts for every job."""
