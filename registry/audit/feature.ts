// Wires the signed audit logs and their export into the server.

import { join } from "node:path";
import type { ServerCore } from "#registry/core/core.ts";
import { ExportSwitch } from "./export-switch.ts";
import { auditRoutes } from "./routes.ts";
import { SignedLogs } from "./signed-logs.ts";

export function auditFeature(core: ServerCore) {
  const { config } = core;
  const auditLogs = new SignedLogs(config, core);
  const exporter = new ExportSwitch(
    { logDir: config.logDir ?? join(config.stateDir, "log") },
    { ...core, logs: auditLogs, credentials: () => core.signer.credentials },
  );
  core.stack.defer(() => exporter.stop());
  return {
    auditFailures: () => exporter.failures,
    routes: auditRoutes(core.store, auditLogs),
    async start() {
      // Reads the store, because a staged MeshConfig must not redirect the records.
      const update = async () => exporter.update(await core.state());
      core.events.on("published", () => void update());
      await update();
    },
  };
}
