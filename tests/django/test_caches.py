"""Django's cache backends in a worker."""


def test_jobs_reuse_cache_backends_but_never_share_one(project):
    project.configure("""
        CACHES = {"unused": {"BACKEND": "missing"}, "default": {"BACKEND": "shop.tasks.Counted"}}
    """)
    project.append(
        "shop/tasks.py",
        """
        import asyncio
        from django.core.cache import cache, caches
        from django.core.cache.backends.locmem import LocMemCache

        made, both = [], asyncio.Barrier(2)

        class Counted(LocMemCache):
            def __init__(self, *args):
                made.append(self)
                super().__init__(*args)

        @app.task
        def look():
            cache.get("key")
            return len(made)

        @app.task
        async def alook():
            await cache.aget("key")
            return len(made)

        @app.task
        async def meet():
            await both.wait()
            return made.index(caches["default"])
        """,
    )
    project.worker("-c", "2")

    found = project.shell("""
        counts = [task.enqueue().result(60) for task in (look, look, alook, alook, look)]
        print(counts, sorted(job.result(60) for job in [meet.enqueue(), meet.enqueue()]))
    """)

    assert found == "[1, 1, 1, 1, 1] [0, 1]"
