// Tests the dashboard's own port with a real server under both runtimes, and curl.

import { afterEach, expect, test } from "bun:test";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { copyDenoScript } from "#test/support/base/deno-script.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

let directory = "";
let server: ChildProcess | undefined;
afterEach(() => {
  server?.kill("SIGKILL");
  rmSync(directory, { recursive: true, force: true });
});

const write = (name: string, text: string): void => writeFileSync(`${directory}/${name}`, text);

test.each(withRepeats("Bun", "Deno"))(
  "under %s, the port serves only the dashboard, and loads a renewed certificate",
  async (runtime) => {
    directory = mkdtempSync(`${tmpdir()}/ironmesh-dashboard-`);
    const meshctl = runtime === "Deno" ? copyDenoScript(directory) : "dist/meshctl";
    const [first, second] = [
      await testServerPem(["localhost"]),
      await testServerPem(["localhost"]),
    ];
    const port = await freePort();
    const origin = `https://localhost:${port}`;
    const args =
      `server --state-dir ${directory}/state --listen 127.0.0.1:0 --dashboard-listen 127.0.0.1:${port} --dashboard-cert-file ${directory}/cert --dashboard-key-file ${directory}/key`.split(
        " ",
      );
    const options = `-sv --noproxy * --cacert ${directory}/trusted -b ${directory}/jar -c ${directory}/jar -o /dev/null -w %{http_code} -H origin:${origin}`;
    const curl = (path: string, ...more: string[]) =>
      spawnSync("curl", [...options.split(" "), ...more, origin + path], { encoding: "utf8" });

    for (const name of ["cert", "trusted"]) write(name, first.certificatePem);
    write("key", second.keyPem);
    expect(`${spawnSync(meshctl, args).stderr}`).toContain("the key does not match");
    write("key", first.keyPem);
    let log = "";
    server = spawn(meshctl, args);
    server.stderr?.on("data", (text) => (log += text));
    await eventually("the server starts", () => log.includes("server started"), 60_000);

    expect(curl("/", "-L")).toMatchObject({
      stdout: "200",
      stderr: expect.not.stringContaining("Request CERT"),
    });
    expect(curl("/dashboard/session").stdout).toBe("401");
    const token = readFileSync(`${directory}/state/operator-token`, "utf8").trim();
    expect(curl("/dashboard/login", "--json", JSON.stringify({ token })).stdout).toBe("200");
    expect(curl("/dashboard/session").stdout).toBe("200");
    for (const path of [
      "/v1/hosts",
      "/metrics",
      "/dashboard/../v1/hosts",
      "/v1/hosts/../../dashboard/x",
    ])
      expect(curl(path, "--path-as-is", "--oauth2-bearer", token).stdout).toBe("404");

    write("cert", second.certificatePem);
    await eventually("the server notices", () => log.includes("keeping the previous one"));
    expect(curl("/dashboard/session").stdout).toBe("200");
    write("key", second.keyPem);
    write("trusted", second.certificatePem);
    await eventually("the new certificate", () => curl("/dashboard/session").stdout === "200");
  },
);
