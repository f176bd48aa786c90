// Tests Debian's PostgreSQL, Redis, MariaDB and OpenSSH through two real agents. Each is reached on
// a port with a declared protocol, on a port with protocol detection, and as a server unknown to
// the mesh (mode `all`).
import { afterAll, beforeAll, expect, test } from "bun:test";
import { PeerMesh, UNREGISTERED_HOST } from "#test/e2e/support/peer-servers.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("peers");

/**
 * The protocol detection timeout. A silent connection to an undeclared port is then treated as
 * opaque TCP (docs/reference/limits.md).
 */
const DETECT_MS = 1_000;

let on: PeerMesh;

if (can)
  beforeAll(async () => {
    const beganMs = performance.now();
    on = await PeerMesh.up();
    console.log(`peers up after ${Math.round(performance.now() - beganMs)} ms`);
  });
afterAll(() => on?.down());

timed(can, "psql and PostgreSQL", () => {
  const WAYS = ["pg", "pg-unsaid", UNREGISTERED_HOST];
  const to = (host: string, more = ""): string =>
    `psql -X -q -At -v ON_ERROR_STOP=1 "host=${host} user=postgres connect_timeout=10 gssencmode=disable ${more}"`;

  for (const host of WAYS)
    test(`psql negotiates PostgreSQL's own TLS end to end: ${host}`, async () => {
      const verified =
        host === UNREGISTERED_HOST
          ? "sslmode=require"
          : `sslmode=verify-full sslrootcert=${on.certificate}`;
      const sql = "select ssl, version from pg_stat_ssl where pid = pg_backend_pid()";
      expect(await on.sh(`${to(host, verified)} -c "${sql}"`)).toBe("t|TLSv1.3\n");
      expect(await on.sh(`${to(host, "sslmode=disable")} -c "${sql}"`)).toBe("f|\n");
    });

  for (const host of WAYS)
    for (const mode of ["require", "disable"])
      test(`COPY 16 MB in and out again, with sslmode=${mode}: ${host}`, async () => {
        const sql = `create table t (id int, word text);
          \\copy t from pstdin
          select count(*), sum(id) from t;
          \\copy (select * from t order by id) to 'out'
          drop table t;`;
        const rows = 160_000;
        const text =
          await on.sh(`seq -f '%.0f' ${rows} | awk '{ printf "%d\\t%090d\\n", $1, $1 }' > in
          cat > copy.sql <<'SQL'\n${sql}\nSQL
          ${to(host, `sslmode=${mode}`)} -f copy.sql < in
          cmp in out && wc -c < out`);
        const [sums, bytes] = text.trim().split("\n");
        expect(sums).toBe(`${rows}|${(rows * (rows + 1)) / 2}`);
        expect(Number(bytes)).toBeGreaterThan(15_000_000);
      });

  for (const host of WAYS)
    test(`the server's connection errors reach psql unchanged: ${host}`, async () => {
      const none = await on.try(`${to(host, "dbname=nope")} -c "select 1"`);
      expect([none.code, none.stderr]).toEqual([
        2,
        expect.stringContaining('database "nope" does not exist'),
      ]);
      await on.sh(
        `${to(host)} -c "drop role if exists full_up; create role full_up login connection limit 0"`,
      );
      const full = await on.try(
        `${to(host).replace("user=postgres", "user=full_up dbname=postgres")} -c "select 1"`,
      );
      expect([full.code, full.stderr]).toEqual([
        2,
        expect.stringContaining("too many connections for role"),
      ]);
    });

  for (const host of WAYS)
    test(`psql gets the reason when the server terminates its session: ${host}`, async () => {
      const session = await on.try(`${to(host)} > said 2>&1 <<'SQL'
select pg_backend_pid() \\g pid
\\! ${to(host)} -c "select pg_terminate_backend($(cat pid))" > ended
select 1;
SQL`);
      expect(session.code).not.toBe(0);
      expect(await on.sh("cat ended said")).toMatch(
        /^t\n.*terminating connection due to administrator command/s,
      );
    });

  test("a client that stops reading for five seconds still gets all of a large result", async () => {
    const rows = 60_000;
    const output = await on.sh(
      `${to("pg")} -c "copy (select repeat('x', 999) from generate_series(1, ${rows})) to stdout" | (sleep 5; wc -c)`,
    );
    expect(output.trim()).toBe(`${rows * 1_000}`);
  });

  for (const host of WAYS)
    test(`a query is cancelled over a separate connection: ${host}`, async () => {
      const { stderr } = await on.try(`timeout -s INT 2 ${to(host)} -c "select pg_sleep(60)"`);
      expect(stderr).toContain("canceling statement due to user request");
    });
});

timed(can, "redis-cli and Redis", () => {
  const WAYS = ["redis", "redis-unsaid", UNREGISTERED_HOST];
  for (const host of WAYS)
    test(`100,000 commands in one pipeline are all answered, in order: ${host}`, async () => {
      const output = await on.sh(`redis-cli -h ${host} flushall
        seq 100000 | awk '{ printf "*3\\r\\n$3\\r\\nSET\\r\\n$%d\\r\\nk%d\\r\\n$100\\r\\n%0100d\\r\\n", length($1) + 1, $1, $1 }' > mass
        redis-cli -h ${host} --pipe < mass
        redis-cli -h ${host} dbsize
        redis-cli -h ${host} get k77777`);
      expect(output).toContain("errors: 0, replies: 100000");
      expect(output.trim().split("\n").slice(-2)).toEqual(["100000", "77777".padStart(100, "0")]);
      const pinged = await on.sh(`seq -f 'echo n%.0f' 2000 | redis-cli -h ${host}`);
      expect(pinged.trim().split("\n")).toEqual(
        Array.from({ length: 2_000 }, (_, i) => `n${i + 1}`),
      );
    });

  for (const host of WAYS)
    test(`a value of 16 MB is stored and read back unchanged: ${host}`, async () => {
      const output = await on.sh(`head -c 16000000 /dev/urandom > value
        redis-cli -h ${host} -x set large < value
        redis-cli -h ${host} --raw get large | head -c 16000000 | cmp - value && echo same`);
      expect(output).toBe("OK\nsame\n");
    });

  for (const host of WAYS)
    test(`published messages reach a subscriber and appear in MONITOR: ${host}`, async () => {
      const log = `subscriber-${host}`;
      const monitor = `monitor-${host}`;
      on.spawn(`exec redis-cli -h ${host} --csv subscribe news`, log);
      on.spawn(`exec redis-cli -h ${host} monitor`, monitor);
      await eventually("the subscription is confirmed", () =>
        on.mesh.log(log).includes('"subscribe","news",1'),
      );
      await eventually("MONITOR starts", () => on.mesh.log(monitor).startsWith("OK"));
      await on.sh(`seq -f 'publish news n%.0f' 2000 | redis-cli -h ${host}`);
      const wanted = Array.from({ length: 2_000 }, (_, i) => `"message","news","n${i + 1}"`);
      const pushed = (): string[] =>
        on.mesh
          .log(log)
          .trim()
          .split("\n")
          .filter((line) => line.includes('"message"'));
      await eventually("all messages arrive", () => pushed().length >= wanted.length);
      expect(pushed()).toEqual(wanted);
      await eventually("MONITOR shows the last command", () =>
        on.mesh.log(monitor).includes('"publish" "news" "n2000"'),
      );
      expect(on.mesh.log(monitor).match(/"publish" "news"/g)).toHaveLength(2_000);
    });
});

timed(can, "mariadb and MariaDB, whose server speaks first", () => {
  let client: Remote;
  beforeAll(async () => {
    client = await on.mesh.remote("a", UID.client);
  });

  /** Milliseconds until the server's greeting arrives. */
  const greetedAfterMs = async (remote: Remote, host: string, port: number): Promise<number> => {
    const { text, how, ms } = await remote.run((kit, o) => kit.converse(o), {
      host,
      port,
      until: "mysql_native_password",
    });
    expect([how, text.includes("MariaDB")]).toEqual(["enough", true]);
    return Math.round(ms);
  };

  test("a MYSQL port greets without delay, and other ports wait for protocol detection only on the first connection", async () => {
    const output = (await on.mesh.vipOf("maria.default.mesh")).vip4;
    const undeclaredVip = (await on.mesh.vipOf("maria-unsaid.default.mesh")).vip4;
    const outside = await on.mesh.remote("c", UID.outside);
    const figures: Record<string, number[]> = {};
    for (const [way, remote, host, port] of [
      ["declared", client, output, 3306],
      ["undeclared", client, undeclaredVip, PEERS.mariadbExtra],
      ["unknown to the mesh", client, UNREGISTERED_HOST, PEERS.mariadbExtra],
      ["from a host without an agent", outside, "10.79.1.2", PEERS.mariadbExtra],
    ] as const) {
      const times: number[] = [];
      for (let i = 0; i < 12; i++) times.push(await greetedAfterMs(remote, host, port));
      figures[way] = times;
    }
    console.log(
      "ms until MariaDB's greeting, one connection after the other:",
      JSON.stringify(figures),
    );
    for (const [way, [first = 0, ...later]] of Object.entries(figures)) {
      expect([way, first >= DETECT_MS]).toEqual([way, way !== "declared"]);
      expect([way, later.filter((ms) => ms >= DETECT_MS)]).toEqual([way, []]);
    }
  });

  const WAYS: readonly (readonly [string, number])[] = [
    ["maria", 3306],
    ["maria-unsaid", PEERS.mariadbExtra],
    [UNREGISTERED_HOST, PEERS.mariadb],
  ];
  const to = (host: string, port: number): string =>
    `mariadb --no-defaults -h ${host} -P ${port} -u shop -psecret --batch --skip-column-names shop`;

  for (const [host, port] of WAYS)
    test(`100,000 rows are loaded and read back unchanged: ${host}:${port}`, async () => {
      const output = await on.sh(`seq 100000 | awk '{ printf "%d\\t%0100d\\n", $1, $1 }' > rows
        ${to(host, port)} --local-infile=1 -e "create or replace table t (id int primary key, word text); load data local infile 'rows' into table t; select count(*), sum(id) from t"
        ${to(host, port)} --quick -e "select * from t order by id" | cmp - rows && echo same`);
      expect(output).toBe("100000\t5000050000\nsame\n");
    });

  for (const [host, port] of WAYS)
    test(`a wrong password gives the server's own error: ${host}:${port}`, async () => {
      const { code, stderr } = await on.try(
        `${to(host, port).replace("-psecret", "-pwrong")} -e "select 1"`,
      );
      expect([code, stderr]).toEqual([
        1,
        expect.stringContaining("ERROR 1045 (28000): Access denied for user 'shop'"),
      ]);
    });

  test('a "Too many connections" error instead of the greeting reaches the client', async () => {
    await on.sh(
      `mariadb --no-defaults -h maria-unsaid -P ${PEERS.mariadbExtra} -u shop -psecret shop -e "select 1"`,
    );
    // Each client retries until it connects. Otherwise a connection slot that was briefly in use
    // would stay free.
    on.spawn(
      `for i in $(seq 40); do (until ${to("maria", 3306)} -e "do sleep(60)"; do sleep 0.2; done) & done; wait`,
      "crowd",
    );
    const refused = await eventually(
      "the client gets an error instead of the greeting",
      async () => {
        const { stderr } = await on.try(`${to("maria", 3306)} -e "select 1"`);
        return stderr !== "" && stderr;
      },
    );
    expect(refused).toContain("1040");
    expect(refused).toContain("Too many connections");
  });
});

timed(can, "ssh and sshd", () => {
  const WAYS: readonly (readonly [string, number])[] = [
    ["shell", 22],
    ["shell-unsaid", 22],
    [UNREGISTERED_HOST, PEERS.sshd],
  ];
  for (const [host, port] of WAYS)
    test(`scp copies 16 MB in both directions: ${host}`, async () => {
      const scp = `scp -q -F ssh -S "$(command -v ssh)" -P ${port}`;
      const output = await on.sh(`head -c 16000000 /dev/urandom > there
        ${scp} there ${host}:${on.stateOf("sshd")}/file
        ${scp} ${host}:${on.stateOf("sshd")}/file back
        cmp there back && echo same`);
      expect(output).toBe("same\n");
    });

  for (const [host, port] of WAYS)
    test(`an interactive ssh session echoes each line and returns its exit code: ${host}`, async () => {
      const output =
        await on.try(`coproc there { ssh -F ssh -p ${port} ${host} 'while read -r line; do echo "$line"; done; exit 7'; }
        echo first >&"\${there[1]}"; read -r -u "\${there[0]}" got; echo "0 $got"
        for i in 1 2 3 4 5 6 7 8; do
          sleep 0.4
          at=\${EPOCHREALTIME/./}
          for letter in t y p e; do printf %s $letter >&"\${there[1]}"; done
          echo " $i" >&"\${there[1]}"
          read -r -u "\${there[0]}" got
          echo "$((\${EPOCHREALTIME/./} - at)) $got"
        done
        eval "exec \${there[1]}>&-"
        wait $there_PID`);
      const lines = output.stdout
        .trim()
        .split("\n")
        .map((line) => line.split(" "));
      expect(lines.map(([, ...args]) => args.join(" "))).toEqual([
        "first",
        ...[1, 2, 3, 4, 5, 6, 7, 8].map((i) => `type ${i}`),
      ]);
      console.log(
        `ms until each line came back from ${host}:`,
        lines
          .slice(1)
          .map(([us]) => Math.round(Number(us) / 1_000))
          .join(" "),
      );
      expect([output.code, output.stderr]).toEqual([7, ""]);
    });
});

const SHORT_KEEPALIVE = `apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { tcpKeepalive: { time: 2s, interval: 1s, probes: 4 } }
`;

timed(can, "a host that vanishes", () => {
  const meshConnections = async (host: "a" | "b"): Promise<string[]> => {
    const filter = "( sport = :15008 or dport = :15008 )";
    const { stdout } = await on.mesh.hosts.run(
      host,
      ["ss", "-Htn", "state", "established", filter],
      { uid: 0 },
    );
    return stdout.match(/\S+:\d+ +\S+:\d+/g)?.map((pair) => pair.replace(/ +/, " ")) ?? [];
  };

  test("is dropped after tcpKeepalive, on an active connection and on an unread one", async () => {
    const earlier = await meshConnections("b");
    await on.mesh.apply(SHORT_KEEPALIVE);
    // The setting applies to new connections only.
    const later = async () =>
      (await meshConnections("b")).filter((pair) => !earlier.includes(pair));
    const copy = `psql -X -q "host=pg user=postgres sslmode=disable" -c "copy (select repeat('x', 999) from generate_series(1, 100000000)) to stdout"`;
    on.spawn(`${copy} | (head -c 100000 > /dev/null; sleep 600)`, "paused");
    const flowing = on.try(`${copy} > /dev/null`);
    // Waits until the unread connection has filled every buffer on its path.
    await new Promise((resolve) => setTimeout(resolve, 4_000));
    expect(await later()).not.toBeEmpty();
    const cutMs = performance.now();
    await on.mesh.hosts.cut("b");
    const { code } = await flowing;
    const noticedMs = Math.round(performance.now() - cutMs);
    expect(code).not.toBe(0);
    await eventually(
      "b closes its mesh connections",
      async () => (await later()).length === 0,
      50_000,
    );
    console.log(
      `noticed by the one that was read after ${noticedMs} ms, by both ends of b after ${Math.round(performance.now() - cutMs)} ms`,
    );
  });
});
