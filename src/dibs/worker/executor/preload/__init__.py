"""`--preload`: a template process imports the app once, and forks the executors."""
