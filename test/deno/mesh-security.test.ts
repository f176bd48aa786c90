// Runs a sample of the security tests of test/e2e in a mesh under Deno.
import { expect, test } from "bun:test";
import { prepareSuites } from "./mesh-suite.ts";

const suite = await prepareSuites();

if (suite !== undefined) {
  test("agents and the config server agree on X25519, which is not post-quantum", () => {
    expect(suite("security/key-exchange")).toBe(2);
  });

  test("agents carry traffic under an imported CA, also while the server restarts", () => {
    expect(suite("security/own-ca", "carries HTTP|server restarts")).toBe(2);
  });

  test("agents and the server reject the identities that another CA may not issue", () => {
    expect(suite("security/shared-root")).toBe(6);
  });

  test("open connections follow a corrected uid", () => {
    expect(suite("security/selector-changes", "a corrected uid")).toBe(1);
  });

  test("a root rotation fails no request, and hosts recover from a compromised root", () => {
    expect(suite("security/root-rotation", "operator's CA|--compromised")).toBe(2);
  });

  test("go-spiffe uses the Workload API and the bundle endpoint", () => {
    expect(suite("security/spiffe", "^go-spiffe|its opener|a container|a renewal")).toBe(6);
  });

  test("a revocation reaches every agent, by session or by gossip", () => {
    expect(suite("security/revocation-gossip")).toBe(1);
  });

  test("a mesh moves to Vault's root, with AppRole over HTTPS", () => {
    expect(suite("vault/mesh", "first start|one command")).toBe(2);
  });

  test("Wasm and Lua plug-ins are delivered, survive a restart, and are stopped at their limits", () => {
    expect(suite("security/plugins", "^plug-ins (are installed|restart|that loop)")).toBe(3);
  });

  test("a user forwards a port, and loses it when the grant expires", () => {
    expect(suite("security/port-forward", "not named|exchanges|a reset on|grant expires")).toBe(7);
  });

  test("a dry run replays the calls that agents recorded", () => {
    expect(suite("security/replay")).toBe(4);
  });
}
