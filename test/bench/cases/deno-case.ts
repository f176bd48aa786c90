// Compares a whole mesh under Deno with the executable, in turns. Config server, agents and commands
// run from the script for Deno (`bun build.ts --runtime deno`).
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Lab } from "#test/bench/lab.ts";
import { memoryOf } from "#test/bench/measure.ts";
import type { Row } from "#test/bench/table.ts";
import { startCase } from "#test/bench/targets/agent-cases.ts";
import { redisCase } from "#test/bench/targets/database-cases.ts";
import { httpPairRounds } from "#test/bench/targets/traces-case.ts";
import { iperfCase } from "#test/bench/targets/transfer-cases.ts";
import { compare } from "#test/bench/targets/turns.ts";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { settle } from "./idle-cases.ts";
import type { Pace } from "./load-cases.ts";

/** Replaces the lab with one whose baseline is the executable. Its rows have no targets. */
export async function denoCase({ mesh }: Lab, { rounds, ...rest }: Pace): Promise<Row[]> {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
  try {
    const lab = await Lab.up(copyDenoScript(directory), () => mesh.executable);
    const pace = { ...rest, rounds: Math.min(rounds, 3), isBrief: true };
    const meshes = await lab.meshes();
    await settle();
    const idle = meshes.map(({ site, agents }) => ({
      name: site.b,
      rounds: [{ "RSS MB": memoryOf(agents.b).rss }],
    }));
    const rows = [
      ...compare("agent idle, 1 data thread", idle),
      ...compare("mTLS pair, 1 KB, c64", await httpPairRounds(lab, pace)),
      ...(await redisCase(lab, pace, { connections: 50 }, {})),
      ...(await iperfCase(lab, pace)),
      ...(await startCase(lab, pace)),
    ];
    return rows.map(({ must: _, goal: __, ...row }) => ({ ...row, peerName: "Bun" }));
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
