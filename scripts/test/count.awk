# Prints "PASSED FAILED SKIPPED" for the log of one stage.

/^test result: / { passed += $4; failed += $6; skipped += $8 }

# A test of another stage is counted there.
/ignored, stage / { skipped-- }

# A test that found it cannot run. libtest counted it as passed.
/SKIPPED [^ ]+: / { passed--; skipped++ }

# A test that is a shell script.
/^PASSED [^ ]+$/ { passed++ }

# A test that its stage did not start.
/^NOT RUN [^ ]+: / { skipped++ }

# pytest's summary. A failed test can print that of a nested run, so only the last one counts.
/^=+ [0-9]+ [a-z]+.* in [0-9.]+s.* =+$/ {
    split("", pytest)
    for (i = 2; $i != "in"; i++) pytest[substr($(i + 1), 1, 4)] = $i
}

END {
    failed += pytest["fail"] + pytest["erro"]
    print passed + pytest["pass"], failed, skipped + pytest["skip"]
}
