"""Operations on whole queues: dead letters, `dibs move` and `dibs doctor`."""
