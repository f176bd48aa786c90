// Runs under Deno the suites of runtime-dependent code: libc and the event loop, TLS, threads and
// the embedded store. Also runs a config server and operator commands under Deno.

import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { spawn, spawnSync } from "node:child_process";
import { chmodSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { deno, denoEnvironment } from "./deno.ts";
import { requestAsImpostor } from "./impostor.ts";

if (deno !== undefined) underDeno(deno);

function underDeno(deno: string): void {
  setDefaultTimeout(300_000);
  const RUN = ["run", "--allow-all", "--no-check", "--no-remote", "--quiet"];
  let directory: string;
  beforeAll(() => {
    directory = mkdtempSync(join(tmpdir(), "ironmesh-deno-"));
    chmodSync(directory, 0o700);
  });
  afterAll(() => rmSync(directory, { recursive: true, force: true }));

  /**
   * Runs the files under Deno. Expects as many passes as Bun finds tests in them,
   * minus the tests named in `skipped`.
   */
  function suites(files: readonly string[], skipped: readonly string[] = []): string {
    const args = [
      ...RUN,
      "--import-map",
      "test/deno/import-map.json",
      "test/deno/run.ts",
      ...files,
    ];
    const skips = skipped.flatMap((name) => ["--skip", name]);
    const env = { ...denoEnvironment(directory), IRONMESH_POISON: "1" };
    const ran = spawnSync(deno, [...args, ...skips], { encoding: "utf8", env });
    const output = ran.stdout + ran.stderr;
    if (ran.status !== 0) throw new Error(output);
    expect(/^(\d+) passed, 0 failed$/m.exec(output)?.[1]).toBe(
      String(countTests(files) - skipped.length),
    );
    return output;
  }

  /** Runs none of them, because the tier already runs these files under Bun. */
  function countTests(files: readonly string[]): number {
    const args = ["test", "-t", "^$", ...files.map((file) => `./${file}`)];
    const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
    const count = /\(skipping (\d+) tests?\)/.exec(stderr)?.[1];
    if (count === undefined) throw new Error(stdout + stderr);
    return Number(count);
  }

  test("an exported port accepts the mTLS of sidecars", () => {
    // Deno's client reads nothing after such an end(), also without an agent.
    suites(
      ["agent/os/tls/tests/sidecar-mtls.test.ts"],
      ["a plaintext client that half-closes at once gets the greeting"],
    );
  });

  test("a thread's exit is reported, and the admin socket survives a stall", () => {
    suites(["agent/os/loop/leaked-fds.test.ts", "test/deno/stalled-admin.test.ts"]);
  });

  test("the plug-in sandbox, proxy-wasm and Lua pass their own suites", () => {
    const names = ["budgets", "isolation", "lua", "wasm"];
    suites([
      ...names.map((name) => `agent/plugin/tests/${name}.test.ts`),
      "agent/proxy/filters/plugins/tests/certificates.test.ts",
      "agent/proxy/filters/plugins/tests/grpc-calls.test.ts",
      // Only the large tier's set-up installs Rust.
      ...withRepeats([], ["test/e2e/programs/rust-plugins.test.ts"]).flat(),
    ]);
  });

  test("the encoders of response compression pass their own suite", () => {
    suites(["agent/os/compression/encoders.test.ts"]);
  });

  test("the Consul client passes its own suite, with mutual TLS and reloaded certificates", () => {
    suites(["registry/consul/client.test.ts"]);
  });

  test("the receive windows of HTTP/2 and their budget pass their own suites", () => {
    suites([
      "agent/base/net/window-budget.test.ts",
      "agent/protocol/http2/flow-control/connection-window.test.ts",
    ]);
  });

  test("TCP streams between agents pass their suite on real sockets", () => {
    suites(["agent/protocol/mesh/mux/tests/sockets.test.ts"]);
  });

  test("the loop, TCP with and without io_uring, and addresses pass their own suites", () => {
    const files = [
      "loop/loop",
      "loop/wakeup-timer",
      "tcp/tcp",
      "loop/uring",
      "loop/address",
      "netlink/route",
      "sys/memory-lock",
      "tcp/accept-in-batches",
      "tcp/listener-repair",
      "tcp/local-http",
      "tcp/listener-store",
      "tcp/fd-store-queue",
      "tcp/fd-passing",
    ];
    // Deno closes a listener's descriptor one loop iteration late, and never if it is closed before
    // it listens, as in that test.
    const closedAtOnce =
      "the admin socket has mode 0660, supports keep-alive, and replaces a stale socket file";
    const output = suites(
      files.map((name) => `agent/os/${name}.test.ts`),
      [closedAtOnce],
    );
    expect(output.match(/10 MB come back unchanged/g)).toHaveLength(2); // with and without io_uring
  });

  test("an idle thread wakes up for messages and for finished work of the runtime", () => {
    suites(["agent/os/loop/tests/wakeups.test.ts"]);
  });

  test("mesh TLS passes its suite, except for session resumption", () => {
    suites(
      ["agent/os/tls/mesh-tls.test.ts", "agent/os/tls/tls-verdict.test.ts"],
      [
        "is resumed, and both ends see the same identities",
        "is not resumed after either end's trust bundle or the server's certificate changed",
        "is rejected once an intermediate of the session has expired",
      ],
    );
  });

  test("the chains of company CAs get the expected verdicts", () => {
    suites(["test/differential/certificate-chains.test.ts"]);
  });

  test("calls to the outside use a forward proxy and the host's CAs", () => {
    suites(["test/differential/forward-proxy.test.ts", "registry/credentials/acme-order.test.ts"]);
  });

  test("gateways terminate client TLS, request client certificates and keep a matching key pair", () => {
    suites([
      "agent/thread/gateway/gateways.test.ts",
      "agent/thread/tests/gateway-clients.test.ts",
      "agent/os/tls/tls-files.test.ts",
      "agent/os/tls/client-certificate.test.ts",
    ]);
  });

  test("TLS to an app runs inside another stream", () => {
    suites(["agent/os/tls/tunnel/tunnelled-tls.test.ts"]);
  });

  test("a half-closed TLS stream closes without a reset", () => {
    suites(["agent/os/tls/tests/graceful-close.test.ts"]);
  });

  test("no client can delay the handshakes of others", () => {
    // Deno finishes with the silent clients before the test stalls the thread.
    const behind =
      "handshakes queued for over two seconds are rejected, and a new client is served";
    suites(["agent/os/tls/tests/handshake-fairness.test.ts"], [behind]);
  });

  test("memory is released as on Bun, except for the free pages of Bun's allocator", () => {
    const byJsc = "free pages between live allocations return to the kernel";
    suites(["agent/os/sys/memory.test.ts"], [byJsc]);
  });

  test("the config server's listener closes silent connections", () => {
    // Deno issues session tickets regardless of the options.
    const tickets =
      "no session ticket is issued, because a resumed session would outlive its certificate";
    suites(["registry/http/listener.test.ts"], [tickets]);
  });

  test("claims keep their exact numbers, which needs the source text in JSON.parse()", () => {
    suites(["agent/proxy/filters/tests/token-shapes.test.ts"]);
  });

  test("certificates of gateways are checked as under Bun", () => {
    // Deno's createSecureContext() does not read the key, so such a certificate gets only a warning.
    const unusable = "a key that gateways cannot use is rejected";
    suites(["registry/ca/check-credential.test.ts"], [unusable]);
  });

  test("audit records are signed, buffered and sent to each kind of sink", () => {
    suites([
      "agent/audit/checkpoint.test.ts",
      "agent/audit/export/disk-buffer.test.ts",
      "agent/audit/export/sinks.test.ts",
    ]);
  });

  test("machines join by their evidence", () => {
    // Only the large tier's set-up installs swtpm and moto.
    const names = withRepeats(["certificates"], ["tpm", "aws"]).flat();
    suites([
      "cli/commands/tests/join-rules.test.ts",
      ...names.map((name) => `test/e2e/attestation/${name}.test.ts`),
    ]);
  });

  test("the embedded store passes the Store contract", () => {
    suites(["registry/store/sqlite.test.ts"]);
  });

  test("a config server with an imported CA stores applied resources and returns them, also after a restart", async () => {
    const state = join(directory, "server");
    const env = { ...denoEnvironment(directory), IRONMESH_CONFIG: join(directory, "contexts") };
    const meshctl = (...args: readonly string[]): string => {
      const ran = spawnSync(deno, [...RUN, "cli/main.ts", ...args], { encoding: "utf8", env });
      if (ran.status !== 0)
        throw new Error(`meshctl ${args.join(" ")}: ${ran.stdout}${ran.stderr}`);
      return ran.stdout;
    };
    const serve = async () => {
      const args = ["server", "--state-dir", state, "--listen", "127.0.0.1:0", "--advertise"];
      const server = spawn(deno, [...RUN, "cli/main.ts", ...args, "127.0.0.1"], { env });
      let output = "";
      const ended = new Promise<number | null>((resolve) => server.once("exit", resolve));
      const url = await new Promise<string>((resolve, reject) => {
        void ended.then((code) => reject(new Error(`the server ended with ${code}: ${output}`)));
        server.stderr.on("data", (text) => {
          output += String(text);
        });
        server.stdout.on("data", (text) => {
          output += String(text);
          const port = /"port":(\d+)/.exec(output)?.[1];
          const found = /^config server +(\S+)$/m.exec(output)?.[1];
          if (found !== undefined)
            resolve(port === undefined ? found : `https://127.0.0.1:${port}`);
        });
      });
      return { url, stop: () => (server.kill("SIGTERM"), ended) };
    };
    const root = opensslCa(directory, undefined, { key: "RSA" });
    const extensions = {
      nameConstraints: "permitted;DNS:example.com,permitted;IP:10.0.0.0/255.0.0.0",
    };
    const issuer = opensslCa(directory, root, { extensions });
    const csr = meshctl("ca", "csr", "--state-dir", state);
    for (const options of [{ csr }, { key: "RSA" } as const])
      meshctl("ca", "import", opensslCa(directory, issuer, options), "--state-dir", state);
    const first = await serve();
    const caSha256 = readFileSync(join(state, "ca-sha256"), "utf8").trim();
    const known = ["--ca-sha256", caSha256, "--token-file", join(state, "operator-token")];
    meshctl("auth", "login", first.url, ...known);
    meshctl("apply", "-f", "cli/demo/examples/canary-90-10.yaml");
    expect(meshctl("get", "virtualservices")).toMatch(/^VirtualService +default +reviews/m);
    const files = ["workloads", "policy-test", "authorize-reviews"].map(
      (name) => `--filename=docs/examples/${name}.yaml`,
    );
    expect(meshctl("policy", "test", ...files)).toContain("4 of 4 cases passed");
    const prune = ["apply", "--applyset", "mesh", "--prune", "--now", "--yes"];
    meshctl(...prune, ...files);
    expect(meshctl(...prune, ...files.slice(0, 1))).toMatch(/reviews-readers +deleted/);
    expect(
      meshctl("host", "token", "create", "--host", "vm1", "--service-account", "default/reviews"),
    ).toMatch(/im1\.\S{100}/);
    meshctl("auth", "audit", "export", "--append-to", join(directory, "audit"));
    expect(meshctl("auth", "audit", "verify", join(directory, "audit"))).toContain(
      "certificates: ok: 1 ",
    );
    // Deno treats a resumed session as authorized, even if its certificate was invalid.
    const [refusal, afterResuming] = await requestAsImpostor(new URL(first.url));
    expect([refusal.slice(0, 12), afterResuming]).toEqual(["HTTP/1.1 401", ""]);
    expect(await first.stop()).toBe(0);
    const second = await serve();
    meshctl("auth", "login", second.url, ...known);
    expect(meshctl("get", "virtualservices")).toMatch(/^VirtualService +default +reviews/m);
    expect(await second.stop()).toBe(0);
  });
}
