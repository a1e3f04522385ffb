"""The slots of an executor: `thread_pool.py` for an app without async code, and `asyncio_pool.py` for any other."""
