// A mesh federates with a real SPIRE server, by the commands of docs/tasks/federation.md.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import {
  PARTNER_ACCOUNTS as accounts,
  allowing,
  Site,
  shopOn,
} from "#test/e2e/support/partners.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

let mesh: Site;
/** Only its router is used, on which SPIRE runs. */
let acme: Site;
let program: string;

const file = (name: string) => `${acme.directory}/${name}`;
const trySpire = (...args: string[]) =>
  acme.run("server", [program, ...args, "-socketPath", file("spire/api.sock")], { uid: 0 });

async function spire(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await trySpire(...args);
  if (code !== 0) throw new Error(`spire-server ${args.join(" ")}: ${stdout}${stderr}`);
  return stdout;
}

const config = () => `
server {
  bind_address = "127.0.0.1"
  socket_path = "${file("spire/api.sock")}"
  trust_domain = "acme.example"
  data_dir = "${file("spire")}"
  federation {
    bundle_endpoint {
      address = "${acme.address}"
      port = 8443
      refresh_hint = "5s"
      profile "https_spiffe" {}
    }
  }
}
plugins {
  DataStore "sql" { plugin_data { database_type = "sqlite3", connection_string = "${file("spire/db")}" } }
  KeyManager "memory" { plugin_data {} }
}`;

/** Calls the app with a new X509-SVID, and verifies the mesh with the bundle that SPIRE has fetched. */
async function statusAs(path: string): Promise<string> {
  await spire(
    "x509",
    "mint",
    "-spiffeID",
    `spiffe://acme.example/${path}`,
    "-write",
    file("spire"),
  );
  writeFileSync(file("mesh.pem"), await spire("bundle", "list", "-id", "spiffe://mesh.local"));
  const own = ["-cert", file("spire/svid.pem"), "-key", file("spire/key.pem")];
  const peer = ["-CAfile", file("mesh.pem"), "-verify_return_error"];
  const address = `${mesh.addressOf("one")}:8080`;
  const { stdout, stderr } = await acme.run(
    "server",
    ["openssl", "s_client", "-quiet", "-noservername", "-connect", address, ...own, ...peer],
    { uid: 0, input: "GET / HTTP/1.1\r\nhost: billing\r\nconnection: close\r\n\r\n" },
  );
  return stdout.split(" ")[1] ?? stderr;
}

describe.if(await canRun("federation with SPIRE"))("a SPIRE server", () => {
  beforeAll(async () => {
    const built = Bun.spawnSync(["bash", "test/peers/spire"], { stderr: "inherit" });
    [mesh, acme] = await Site.pair(
      { subnet: "10.82.1", accounts, hosts: ["one"] },
      { subnet: "10.82.2", accounts, hosts: [] },
    );
    program = acme.link(`${built.stdout}`.trim(), "spire-server");
    writeFileSync(file("spire.conf"), config());
    acme.spawn("server", [program, "run", "-config", file("spire.conf")], { uid: 0, log: "spire" });
    mesh.spawn("one", ["node", await mesh.program("backend")], { uid: UID.backend, log: "app" });
    await mesh.apply(shopOn(["one"]));
    await eventually("SPIRE serves", async () => (await trySpire("healthcheck")).code === 0);

    const state = readFileSync(`${mesh.directory}/server/ca/root-private.pem`, "utf8");
    const root = new X509Certificate(state.slice(state.indexOf("-----BEGIN CERT")));
    writeFileSync(file("root.pem"), root.toString());
    await spire(
      ...["federation", "create", "-trustDomain", "mesh.local"],
      ...["-bundleEndpointURL", `${mesh.url}/spiffe/bundle`],
      ...["-bundleEndpointProfile", "https_spiffe", "-trustDomainBundlePath", file("root.pem")],
      ...["-endpointSpiffeID", "spiffe://mesh.local/ns/ironmesh-system/sa/config-server"],
    );
    writeFileSync(file("acme.pem"), await spire("bundle", "show"));
    await mesh.meshctl(
      ...["cluster", "partner", "connect", "acme.example", "--export", "billing.shop", "--wait"],
      ...["--bundle-file", file("acme.pem"), "--bundle-endpoint", `https://${acme.address}:8443`],
      ...["--spiffe-id", "spiffe://acme.example/spire/server"],
    );
  }, 1_800_000);
  afterAll(() => Promise.all([mesh?.down(), acme?.down()]));

  test("fetches the mesh's bundle", async () => {
    await spire("federation", "refresh", "-id", "mesh.local");
    const { keys } = JSON.parse(
      (await spire("bundle", "list", "-id", "spiffe://mesh.local", "-format", "spiffe")).trim(),
    );
    expect(keys.map(({ use }: { use: string }) => use)).toContain("x509-svid");
  });

  test("calls an exported service once a policy names it", async () => {
    await eventually("the call arrives", async () => (await statusAs("orders")) === "403");
    await mesh.apply(allowing({ principals: ["acme.example/orders"] }));
    expect([await statusAs("orders"), await statusAs("other")]).toEqual(["200", "403"]);
  });

  test("rotates its root", async () => {
    const prepared = await spire("localauthority", "x509", "prepare", "-output", "json");
    await eventually("the mesh has both roots", async () => {
      const listed = JSON.parse(await mesh.meshctl("cluster", "partner", "list", "-o", "json"));
      return listed.partners[0].roots.length === 2;
    });
    await mesh.apply(shopOn(["one"])); // waits for the agent
    const id = JSON.parse(prepared).prepared_authority.authority_id;
    await spire("localauthority", "x509", "activate", "-authorityID", id);
    expect(await statusAs("orders")).toBe("200");
  });
});
