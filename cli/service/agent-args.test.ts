// Runs the CLI in a mount namespace whose /etc holds only the agent's configuration file.
import { expect, test } from "bun:test";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const MAIN = new URL("../main.ts", import.meta.url).pathname;

test.skipIf(isSkipped("the installed agent's options", NEEDS_PRIVILEGES))(
  "a bare `meshctl host redirect status`, as check suggests it, uses the installed agent's options",
  () => {
    const script = `mount -t tmpfs none /etc && mkdir /etc/ironmesh &&
      echo 'redirect none' > /etc/ironmesh/agent.conf && exec "$@" host redirect status`;
    const inNamespaces = ["unshare", "--mount", "--net", "sh", "-c", script, "sh"];
    const { stderr } = Bun.spawnSync([...inNamespaces, process.execPath, MAIN]);
    expect(stderr.toString()).toContain("--redirect none: there is nothing to do");
  },
);
