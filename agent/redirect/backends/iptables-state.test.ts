// Tests comparing iptables-save output with the plan, and the resulting restore text.
import { expect, test } from "bun:test";
import { readState, restoreText, tableDifferences, wantedState } from "./iptables-state.ts";

const SAVED = `# Generated
*raw
:PREROUTING ACCEPT [0:0]
-A PREROUTING -j ACCEPT
COMMIT
*nat
:PREROUTING ACCEPT [0:0]
:IRONMESH_OUT - [0:0]
:IRONMESH_OLD - [0:0]
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -p tcp -m comment --comment "ironmesh:0000aaaa entry" -j IRONMESH_OUT
-A OUTPUT -p tcp -m comment --comment "ironmesh:0000bbbb entry" -j IRONMESH_OLD
-A DOCKER -p tcp --dport 80 -j DNAT --to-destination 172.17.0.2:80
-A IRONMESH_OUT -m comment --comment "ironmesh:11112222 the agent" -j RETURN
COMMIT
`;
const WANTED = wantedState(
  {
    table: "nat",
    chains: [
      {
        name: "IRONMESH_OUT",
        lines: ['-m comment --comment "ironmesh:11112222 the agent" -j RETURN'],
      },
    ],
    jumps: [
      {
        from: "OUTPUT",
        line: '-p tcp -m comment --comment "ironmesh:0000aaaa entry" -j IRONMESH_OUT',
      },
    ],
  },
  readState(SAVED).get("nat"),
);

test("only the agent's chains and the jumps into them are read", () => {
  const nat = readState(SAVED).get("nat");
  expect([...(nat?.chains.keys() ?? [])]).toEqual(["IRONMESH_OUT", "IRONMESH_OLD"]);
  expect(nat?.jumps.map(({ from }) => from)).toEqual(["OUTPUT", "OUTPUT"]);
  expect(readState(SAVED).get("filter")).toBeUndefined();
});

test("a chain of an older plan is unlinked, flushed and deleted, and other chains stay", () => {
  const text = restoreText("nat", WANTED, readState(SAVED).get("nat"));
  expect(text).toContain(
    '-D OUTPUT -p tcp -m comment --comment "ironmesh:0000bbbb entry" -j IRONMESH_OLD',
  );
  expect(text).toContain("-F IRONMESH_OLD\n");
  expect(text).toContain("-X IRONMESH_OLD\n");
  expect(text).not.toContain("DOCKER");
});

test("rules that match the plan need no restore", () => {
  const clean = SAVED.replace(/^.*IRONMESH_OLD.*\n/gm, "");
  expect(restoreText("nat", WANTED, readState(clean).get("nat"))).toBe("");
  expect(tableDifferences("ip nat", WANTED, readState(clean).get("nat"))).toEqual([]);
});

test("a foreign rule in the agent's chain is a difference", () => {
  const meddled = SAVED.replace("COMMIT\n*nat", "COMMIT\n*nat").replace(
    /(-A IRONMESH_OUT .*\n)/,
    "$1-A IRONMESH_OUT -j ACCEPT\n",
  );
  expect(tableDifferences("ip nat", WANTED, readState(meddled).get("nat"))).toContain(
    "ip nat: chain IRONMESH_OUT has rules that differ from the plan",
  );
});

test("a line break in another rule's comment starts no table", () => {
  const saved = [
    "*nat",
    ":IRONMESH_OUT - [0:0]",
    '-A OUTPUT -m comment --comment "a \\" b\n* item" -j ACCEPT',
    "-A IRONMESH_OUT -j RETURN",
  ];
  expect(readState(saved.join("\n")).get("nat")?.chains.get("IRONMESH_OUT")).toEqual(["-j RETURN"]);
});
