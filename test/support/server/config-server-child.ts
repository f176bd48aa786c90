// Runs a config server in its own process, for tests that kill it or watch it survive.
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { ServerAddress } from "./config-server-client.ts";

/** Needs dist/meshctl. `ready` rejects if the process ends before it serves. */
export function spawnServer(stateDir: string, consulUrl?: string) {
  const args = "server --listen 127.0.0.1:0 --advertise 127.0.0.1 --log-level error".split(" ");
  if (consulUrl !== undefined) args.push("--registry", "consul", "--consul-address", consulUrl);
  const child = spawn("dist/meshctl", [...args, "--state-dir", stateDir], {
    stdio: ["ignore", "pipe", "pipe"],
  });
  let stderr = "";
  child.stderr.on("data", (chunk: Buffer) => {
    stderr += chunk.toString();
  });
  const ready = new Promise<ServerAddress>((resolve, reject) => {
    child.stdout.on("data", (chunk: Buffer) => {
      const url = /config server {3}(\S+)/.exec(chunk.toString())?.[1];
      if (url === undefined) return;
      const root = readFileSync(join(stateDir, "ca/root-private.pem"), "utf8");
      resolve({ url, trustBundle: [root.slice(0, root.indexOf("-----BEGIN PRIVATE"))] });
    });
    child.on("error", reject);
    child.on("close", (code) =>
      reject(new Error(`ended with ${code} before it served: ${stderr}`)),
    );
  });
  /** The log and standard error since the last call. */
  const takeStderr = (): string => {
    const taken = stderr;
    stderr = "";
    return taken;
  };
  return { child, ready, takeStderr };
}
