// Compares a whole mesh under Deno with the executable, in turns. Config server, agents and commands
// run from the script for Deno (`bun build.ts --runtime deno`).

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { agentsOf, Lab } from "#test/bench/lab.ts";
import { memoryOf, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID } from "#test/bench/mesh.ts";
import type { Row } from "#test/bench/table.ts";
import { alternate, compare, type Pace, RSS } from "#test/bench/turns.ts";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { settle } from "./idle-cases.ts";
import { measureLoad } from "./load-cases.ts";
import { iperfCase } from "./transfer-cases.ts";

/** Replaces the lab with one in which the standard executable takes the role of the older one. */
export async function denoCase({ meshes: [{ executable }] }: Lab, pace: Pace): Promise<Row[]> {
  execFileSync(process.execPath, ["build.ts", "--runtime", "deno"]);
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
  try {
    const lab = await Lab.up(copyDenoScript(directory), executable);
    await settle();
    const idle = lab.meshes.map((mesh) => ({
      ...agentsOf(mesh),
      rounds: [{ [RSS]: memoryOf(mesh.agents.b).rss }],
    }));
    const http = await alternate(lab.meshes.map(agentsOf), pace, (who, seconds) =>
      measureLoad(who, (host, origin) =>
        wrk(host, CLIENT_UID, `${origin}/1k`, { connections: 64, seconds }),
      ),
    );
    return [
      ...compare("One idle agent", idle),
      ...compare("HTTP, 64 connections", http),
      ...(await iperfCase(lab, pace, "upload")),
    ].flatMap(({ peer, ...row }) =>
      peer?.name === "old" ? { ...row, peer: { ...peer, name: "Bun" } } : [],
    );
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
