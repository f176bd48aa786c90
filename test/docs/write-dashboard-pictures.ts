// `npm run docs:pictures`: runs the browser tests that take the documentation's pictures, and copies those to docs/. Needs Chromium.
import { spawnSync } from "node:child_process";
import { copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/** For each test file in test/browser: the name in docs/, and the test's name for that picture. */
const PICTURES = {
  views: {
    dashboard: "5-graph-wide-light",
    "dashboard-service": "5-service-wide-dark",
    "dashboard-services": "5-services-wide-light",
    "dashboard-groups": "300-graph-wide-light",
  },
  records: { "dashboard-change": "change" },
  proposal: { "dashboard-proposal": "proposal" },
};

const directory = mkdtempSync(join(tmpdir(), "ironmesh-pictures-"));
try {
  const files = Object.keys(PICTURES).map((name) => `./test/browser/${name}.test.ts`);
  const env = { ...process.env, IRONMESH_SCREENSHOTS: directory };
  const { status } = spawnSync(process.execPath, ["test", "--timeout=60000", ...files], {
    env,
    stdio: "inherit",
  });
  if (status !== 0) throw new Error("the browser tests failed, so docs/ keeps its pictures");
  for (const [shown, taken] of Object.values(PICTURES).flatMap((some) => Object.entries(some)))
    copyFileSync(join(directory, `${taken}.png`), `docs/images/${shown}.png`);
} finally {
  rmSync(directory, { recursive: true });
}
