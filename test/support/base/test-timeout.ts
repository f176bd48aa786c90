// Raises Bun's default test timeout of 5 s, which is too short on a busy machine. An explicit
// `--timeout` takes precedence. Bun applies this default only to the first file, so a run of
// several files must pass `--timeout`. A timeout only ends a test that hangs, so tests do not set
// a shorter one.
import { setDefaultTimeout } from "bun:test";
import { readFileSync } from "node:fs";

if (!readFileSync("/proc/self/cmdline", "utf8").includes("--timeout")) setDefaultTimeout(180_000);
