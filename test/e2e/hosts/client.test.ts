// The client-only executables. Linux and Wine run theirs against a real config server. No test can
// run those for macOS, so their headers and signatures are read instead.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runProgram } from "#agent/io/program.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { headersModule } from "#test/support/plugins/wat.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-client-"));
const inDirectory = (...names: string[]): string => join(directory, ...names);
const WINE_ENV = { WINEPREFIX: inDirectory("wine"), WINEDEBUG: "-all" };
const MINGW_LINKER = "x86_64-w64-mingw32-ld";

function run(command: readonly string[], env: object) {
  return runProgram(command, 150_000, { env: { PATH: process.env["PATH"], ...env } });
}
async function mustRun(command: readonly string[], env: object = process.env): Promise<void> {
  expect(await run(command, env)).toMatchObject({ code: 0 });
}
async function build(name: string, ...options: string[]): Promise<string> {
  const file = inDirectory(name);
  await mustRun([process.execPath, "build.ts", "--client", "--outfile", file, ...options]);
  return file;
}

afterAll(() => rmSync(directory, { recursive: true }));

const SYSTEMS = [
  {
    name: "Linux",
    obstacle: undefined,
    shell: ["sh", "-c"],
    cat: "cat",
    contextsFile: inDirectory("home/.config/ironmesh/contexts.json"),
    pathOf: (path: string) => path,
    env: { HOME: inDirectory("home") },
    start: async () => [await build("meshctl")],
    stop: async () => {},
  },
  {
    name: "Wine",
    obstacle: needsProgram("wine", MINGW_LINKER),
    shell: ["wine", "cmd", "/c"],
    cat: "type",
    contextsFile: inDirectory("wine/drive_c/users/ann/AppData/Local/ironmesh/contexts.json"),
    pathOf: (path: string) => `Z:${path.replaceAll("/", "\\")}`,
    env: { ...WINE_ENV, USER: "ann", HOME: directory },
    async start() {
      // A server that a command starts would keep that command's pipes open.
      const boot = "mkdir $WINEPREFIX; wineserver -p; wine winecfg -v win10";
      await mustRun(["sh", "-c", `(${boot}) >/dev/null 2>&1`], this.env);
      // Wine 8.0 lacks this library of Windows 10. Its one function has an older equivalent.
      const library = inDirectory("wine/drive_c/windows/system32/bcryptprimitives.dll");
      const exports = inDirectory("exports.def");
      writeFileSync(exports, "EXPORTS\nProcessPrng = advapi32.SystemFunction036\n");
      if (!existsSync(library))
        await mustRun([MINGW_LINKER, "--shared", "-e", "0", exports, "-o", library]);
      return ["wine", await build("meshctl.exe", "--target", "windows-x64")];
    },
    stop: () => mustRun(["sh", "-c", "wineserver -k; wineserver -w"], WINE_ENV),
  },
];

for (const system of SYSTEMS)
  describe.skipIf(isSkipped(`the client on ${system.name}`, system.obstacle))(
    `the client on ${system.name}`,
    () => {
      let mesh: ReportingMesh;
      let command: string[];
      const meshctl = (args: readonly string[]) => run([...command, ...args], system.env);
      async function outputOf(line: string, ...paths: string[]): Promise<string> {
        const result = await meshctl([...line.split(" "), ...paths.map(system.pathOf)]);
        expect(result).toMatchObject({ code: 0 });
        return result.stdout;
      }
      const example = (name: string): string => join(process.cwd(), "docs/examples", name);

      beforeAll(async () => {
        [mesh, command] = await Promise.all([ReportingMesh.start(), system.start()]);
      }, 180_000);
      afterAll(() => Promise.all([mesh.close(), system.stop()]));

      test("a login stores the context in the system's place for it", async () => {
        const { url, caSha256, operatorTokenFile } = mesh.registry;
        const login = `auth login ${url} --ca-sha256 ${caSha256}`;
        const [token, executable] = [operatorTokenFile, command.at(-1) ?? ""].map(system.pathOf);
        await mustRun(
          [...system.shell, `${system.cat} ${token} | ${executable} ${login}`],
          system.env,
        );
        expect(await outputOf(`${login} --token-file`, operatorTokenFile)).toContain("as admin");
        expect(readFileSync(system.contextsFile, "utf8")).toContain(mesh.operatorToken);
        if (system.name === "Linux") expect(statSync(system.contextsFile).mode & 0o777).toBe(0o600);
      });

      test("it applies a file as Windows PowerShell writes it, and reads the mesh", async () => {
        const file = inDirectory("utf16.yaml");
        const text = readFileSync(example("strict-mtls.yaml"), "utf8").replaceAll("\n", "\r\n");
        writeFileSync(file, `\ufeff${text}`, "utf16le");
        expect(await outputOf("apply --yes -f", file)).toContain("created");
        expect(await outputOf("get all -o yaml")).toContain("STRICT");
        await mesh.join("vm1", "127.0.0.1");
        expect(await outputOf("host list")).toContain("vm1");
        expect(await outputOf("server list")).toContain("127.0.0.1");
        const log = inDirectory(`${system.name}.jsonl`);
        await outputOf("auth audit export --append-to", log);
        expect(readFileSync(log, "utf8")).toContain("PeerAuthentication");
      });

      test("it runs policy tests and plug-ins, and creates a backup key, without a server", async () => {
        const files = ["policy-test.yaml", "workloads.yaml", "authorize-reviews.yaml"].map(example);
        const tested = await meshctl([
          ...["policy", "test"],
          ...files.flatMap((file) => ["-f", system.pathOf(file)]),
        ]);
        expect(tested.stdout).toMatch(/\d+ cases passed/);
        const lua = example("plugin-api-key.yaml");
        expect(await outputOf("resource validate -f", lua)).toContain("valid");
        expect(await outputOf("resource plugin test", lua)).toContain("401");
        writeFileSync(inDirectory("module.wasm"), await headersModule());
        expect(await outputOf("resource plugin test", inDirectory("module.wasm"))).toContain("200");
        const key = inDirectory(`${system.name}.key`);
        expect(await outputOf("server backup-key", key)).toStartWith("age1");
        expect(await outputOf("version --licenses")).toContain("==== commander");
      });

      test("a host's command fails with the place to run it", async () => {
        const { code, stderr } = await meshctl(["join", "-"]);
        expect(stderr).toContain("`meshctl join` needs a Linux host of the mesh");
        expect(code).toBe(2);
      });
    },
  );

/** Mach-O's load commands, by their offsets (mach-o/loader.h). */
function loadCommands(file: Buffer): Map<number, number> {
  const commands = new Map<number, number>();
  for (let i = 0, at = 32; i < file.readUInt32LE(16); i++, at += file.readUInt32LE(at + 4))
    commands.set(at, file.readUInt32LE(at));
  return commands;
}

/** Checks the signature as the kernel does: a hash for each page before it (xnu's cs_blobs.h). */
function signatureOf(file: Buffer) {
  const [command] = [...loadCommands(file)].find(([, type]) => type === 0x1d) ?? [];
  if (command === undefined) return undefined;
  const start = file.readUInt32LE(command + 8);
  const blobs = file.subarray(start, start + file.readUInt32LE(command + 12));
  const code = blobs.subarray(blobs.readUInt32BE(16));
  const [hashesAt, pages, signedBytes] = [16, 28, 32].map((at) => code.readUInt32BE(at));
  const pageBytes = 2 ** code.readUInt8(39);
  const signed = file.subarray(0, signedBytes);
  const hashes = Array.from({ length: Math.ceil(signed.length / pageBytes) }, (_, i) =>
    createHash("sha256")
      .update(signed.subarray(i * pageBytes, (i + 1) * pageBytes))
      .digest(),
  );
  const stored = code.subarray(hashesAt).subarray(0, (pages ?? 0) * 32);
  return {
    magic: [blobs.readUInt32BE(0), code.readUInt32BE(0)],
    isAdHoc: (code.readUInt32BE(12) & 2) !== 0,
    coversFile: signedBytes === start && start + blobs.length === file.length,
    hasRightHashes: stored.equals(Buffer.concat(hashes)),
  };
}

const AD_HOC = {
  magic: [0xfade0cc0, 0xfade0c02],
  isAdHoc: true,
  coversFile: true,
  hasRightHashes: true,
};

test.each([
  ["darwin-arm64", "a valid", 0x0100000c, AD_HOC],
  ["darwin-x64", "no", 0x01000007, undefined],
])(
  "the client for %s is a whole Mach-O executable with %s signature",
  async (target, _, cpu, signature) => {
    const file = readFileSync(await build(target, "--target", target));
    expect([0, 4, 12].map((at) => file.readUInt32LE(at))).toEqual([0xfeedfacf, cpu, 2]);
    expect(file.includes("this meshctl is the client only")).toBe(true);
    const [lastSegment = 0] = [...loadCommands(file)].findLast(([, type]) => type === 0x19) ?? [];
    expect(file.readUInt32LE(lastSegment + 40) + file.readUInt32LE(lastSegment + 48)).toBe(
      file.length,
    );
    expect(signatureOf(file)).toEqual(signature);
  },
);

test("the client for Windows is a console program for x86-64, without the runtime's signature", async () => {
  const file = readFileSync(await build("headers.exe", "--target", "windows-x64"));
  const header = file.subarray(file.readUInt32LE(0x3c));
  expect([file.toString("latin1", 0, 2), header.toString("latin1", 0, 4)]).toEqual([
    "MZ",
    "PE\0\0",
  ]);
  const [machine, format, subsystem] = [4, 24, 92].map((at) => header.readUInt16LE(at));
  expect({ machine, format, subsystem }).toEqual({ machine: 0x8664, format: 0x20b, subsystem: 3 });
  expect(header.readUInt32LE(24 + 112 + 4 * 8 + 4)).toBe(0); // the certificate table's size
});
