# Prints "PASSED FAILED SKIPPED" for the log of one stage.

/^test result: / { passed += $4; failed += $6; skipped += $8 }

# A test of another stage is counted there.
/ignored, stage / { skipped-- }

# A test that found it cannot run. libtest counted it as passed.
/SKIPPED [^ ]+: / { passed--; skipped++ }

# A test that its stage did not start.
/^NOT RUN [^ ]+: / { skipped++ }

END { print passed + 0, failed + 0, skipped + 0 }
