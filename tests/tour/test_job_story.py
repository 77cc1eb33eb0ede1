"""The proofs of the chapter of files and jobs can fail, and its report keeps words as text."""

from dataclasses import replace

import pytest

from loggos.tour.job_checks import JobHistory, job_body, run_checks

WORDS = {b"<script>": b"2"}
GOOD = JobHistory(counts=(WORDS, WORDS), index=(WORDS, WORDS), words=2, damage_found=1, is_repaired=True)


@pytest.mark.parametrize("spoiled", [{}, {"counts": ({}, WORDS)}, {"index": (WORDS, {})}, {"words": 3}, {"is_repaired": False}])
def test_each_fault_fails_one_proof(spoiled):
    proofs = run_checks(story := replace(GOOD, **spoiled))
    assert [proof.holds for proof in proofs].count(False) == len(spoiled) and "<script>" not in job_body(story, proofs)
