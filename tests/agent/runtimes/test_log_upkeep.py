"""The event loop may forget a task's logs while a thread tends those of thousands."""

from concurrent.futures import ThreadPoolExecutor, wait

from meshswarm.agent.runtimes.process.output import LogTender


def test_forgetting_does_not_wait_for_a_round_that_is_under_way(tmp_path):
    tender = LogTender(tmp_path, keep_bytes=1_000)

    def tasks_of_the_round():
        yield "t1"
        assert wait([other_thread.submit(tender.forget, "t1")], timeout=5).done

    with ThreadPoolExecutor(1) as other_thread:
        tender.tend(tasks_of_the_round())


def test_a_forgotten_task_begins_anew(tmp_path):
    tender, marks = LogTender(tmp_path, keep_bytes=1_000), tmp_path / "t1" / "stdout.times"
    marks.parent.mkdir()
    (marks.parent / "stdout").write_text("hello\n")
    tender.tend(["t1"])
    marks.unlink()
    tender.tend(["t1"])
    assert not marks.exists()
    tender.forget("t1")
    tender.tend(["t1"])
    assert marks.exists()
