"""A task's child that is forked from C neither reports the job nor speaks on the executor's socket."""


def test_a_child_that_leaves_its_task_exits(project):
    project.write("""
        import ctypes

        @task
        def split():
            if not (pid := ctypes.PyDLL(None).fork()):
                dibs.current_job().progress(1, 2)
                time.sleep(0.1)
                raise ValueError("in the child")
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    """)
    job = project.enqueue("split")

    project.burst()

    assert (job.result(0), job.info().progress) == (1, None)
