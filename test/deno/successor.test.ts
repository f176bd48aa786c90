// Neither process sets O_NONBLOCK again, so a flag that was cleared at any time would stay cleared.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { deno } from "./deno.ts";

const RUNTIMES = deno === undefined ? {} : { Bun: [process.execPath], Deno: [deno, "run", "-A"] };

for (const [name, [program = "", ...args]] of Object.entries(RUNTIMES))
  test(`under ${name}, a successor gets 600 sockets that never become blocking, and can open files`, () => {
    const { stdout, stderr } = spawnSync(
      program,
      [...args, "test/deno/successor-program.ts", "600"],
      {
        encoding: "utf8",
        env: { ...process.env, DENO_DIR: "/dev/null" },
      },
    );
    expect(stdout + stderr).toBe("parent 600 false true\nchild 600 true\n");
  });
