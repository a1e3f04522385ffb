"""An executor that crashes in native code exits, whatever dialog the system would show for that."""

import sys

if sys.platform == "win32":
    from dibs.system.windows import children

    def test_the_job_object_of_an_executor_suppresses_the_crash_dialog(monkeypatch):
        # The dialog cannot appear under Wine, so the request for DIE_ON_UNHANDLED_EXCEPTION is checked.
        flags, original = [], children._set_job_information

        def record(job, kind, limits, size):
            flags.append(limits._obj.basic.flags)
            return original(job, kind, limits, size)

        monkeypatch.setattr(children, "_set_job_information", record)
        group = children.ProcessGroup([sys.executable, "-S", "-c", "raise SystemExit(7)"], [])
        code = group.reap().code
        group.close()

        assert code == 7
        assert [bool(each & 0x400) for each in flags] == [True]
