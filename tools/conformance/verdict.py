"""Judges what a suite said against the tests that are expected to fail."""

import collections
import re
import sys


class Expected:
    """The tests of a list `FILE.expected`: `## reason` above lines of the form suite, tab, test.

    The suite `both` stands for one and cluster. A `*` in a test stands for any characters: then every test that it fits must fail.
    """

    def __init__(self, path):
        self.reasons, self.patterns = {}, []
        reason = None
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
            if line.startswith("## "):
                reason = line[3:]
            elif line and not line.startswith("#"):
                suite, tab, test = line.partition("\t")
                if not tab or reason is None:
                    sys.exit(f"{path}: line {number}: not <suite> tab <test> under a reason")
                for suite in ("one", "cluster") if suite == "both" else (suite,):
                    if (suite, test) in self.reasons:
                        sys.exit(f"{path}: line {number}: stands there twice")
                    self.reasons[suite, test] = reason
                    if "*" in test:
                        fits = re.compile(".*".join(re.escape(part) for part in test.split("*")), re.S)
                        self.patterns.append((suite, fits, test))

    def find(self, suite, test):
        """The line of the list that names the test, if any."""
        if (suite, test) in self.reasons:
            return test
        return next((line for of, fits, line in self.patterns if of == suite and fits.fullmatch(test)), None)


def judge(suite, outcomes, expected, listing=False):
    """Prints what is wrong, why tests are left out, and their share. Whether all is well.

    `outcomes` has for each test "ok", "err" or "ignore" (the suite left it out by itself), and the text of the failure or
    the suite's reason. The share counts both: what fails as the list expects, and what the suite skips.
    With `listing`, tests that fail and are not expected to are printed in the form of the list, with the text behind them.
    """
    counts, reasons, used, wrong = collections.Counter(), collections.Counter(), set(), 0
    for test, (outcome, text) in sorted(outcomes.items()):
        line = expected.find(suite, test)
        used.add(line)
        if outcome == "err" and line:
            counts["listed"] += 1
            reasons[expected.reasons[suite, line]] += 1
        elif outcome == "err":
            wrong += 1
            short = " | ".join(part.strip() for part in text.splitlines() if part.strip())[:400]
            print(f"{suite}\t{test}\t# {short}" if listing else f"FAILED\t{suite}\t{test}\t{short}")
        elif outcome == "ok":
            counts["passed"] += 1
            if line:
                wrong += 1
                print(f"PASSES, take it off the list\t{suite}\t{test}")
        else:
            counts["skipped"] += 1
            reasons[f"skipped by the suite: {text or 'it gives no reason'}"] += 1
    for gone in sorted(line for of, line in expected.reasons if of == suite and line not in used):
        wrong += 1
        print(f"IS NOT THERE, take it off the list\t{suite}\t{gone}")
    for reason, count in reasons.most_common():
        print(f"{count:5}  {reason}")
    left_out = counts["listed"] + counts["skipped"]
    print(f"{suite}: {counts['passed']} of {len(outcomes)} tests passed, {wrong} wrong, {left_out} left out "
          f"({100 * left_out / max(1, len(outcomes)):.0f} %): {counts['listed']} fail as the list expects, "
          f"{counts['skipped']} are skipped by the suite", flush=True)
    return wrong == 0 and counts["passed"] > 0
