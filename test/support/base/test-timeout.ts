// Bun gives a test 5 s, which is too little for some on a busy machine. `--timeout` still decides where it is given:
// Bun sets this limit for the first file alone, so who runs several has to give it.
import { setDefaultTimeout } from "bun:test";
import { readFileSync } from "node:fs";

if (!readFileSync("/proc/self/cmdline", "utf8").includes("--timeout")) setDefaultTimeout(60_000);
