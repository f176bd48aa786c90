// A host has more addresses than the one the mesh knows first: IPv6 beside IPv4, a second one on its card. Whoever calls it there is carried by the mesh too,
// and nothing of it crosses the network in plaintext. A host cannot take an address that is not its own.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { runOrThrow } from "../../../cli/demo/lab/shell.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "../../support/hosts/hosts.ts";
import { Mesh } from "../support/mesh.ts";
import { BACKEND } from "../support/ports.ts";

setDefaultTimeout(60_000);
const can = await canRun("a host's other addresses");
const SECOND = "10.79.1.22";
/** As every host with containers has it; it means each of them. */
const BRIDGE = "172.17.0.1";

let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up([], [], ["--advertise", ADDRESS6.c], undefined, async (hosts) => {
    const on = (host: "a" | "b", args: string) =>
      runOrThrow(["ip", "-n", hosts.namespaceOf(host), ...args.split(" ")]);
    await on("b", `addr add ${SECOND}/24 dev eth0`);
    for (const host of ["a", "b"] as const) {
      await on(host, "link add bridge0 type bridge");
      await on(host, `addr add ${BRIDGE}/16 dev bridge0`);
      await on(host, "link set bridge0 up");
    }
  });
});
afterAll(() => mesh?.down());

const callerSeen = async (address: string): Promise<string> => {
  const { body } = await mesh.curl(`http://${address}:${BACKEND.http}/who`);
  const xfcc = JSON.parse(body)["x-forwarded-client-cert"] ?? "";
  return /URI=[^;]*\/sa\/(.*)$/.exec(xfcc)?.[1] ?? "nobody";
};

describe.skipIf(!can)("a host's other addresses", () => {
  test("are the mesh's too, once the host has called the server from them", async () => {
    expect(await callerSeen(ADDRESS.b)).toBe("client");
    for (const address of [`[${ADDRESS6.b}]`, SECOND])
      await eventually(
        `calls to ${address} are carried`,
        async () => (await callerSeen(address)) === "client",
        20_000,
      );
  });

  test("a container bridge's is none of them: a program that calls it means its own host", async () => {
    await expect(mesh.curl("-m", "2", `http://${BRIDGE}:${BACKEND.http}/`)).rejects.toThrow(
      "connect",
    );
  });
});
