// The contracts of files, signatures and timers.
import * as nodeCrypto from "node:crypto";
import * as fs from "node:fs";
import { open } from "node:fs/promises";
import { type Contract, codeOf, runStep } from "./script.ts";

function describeTree(path: string): unknown {
  const stats = fs.lstatSync(path);
  if (stats.isSymbolicLink()) return { link: fs.readlinkSync(path).split("/").at(-1) };
  const content = stats.isFile()
    ? fs.readFileSync(path, "utf8")
    : fs
        .readdirSync(path)
        .sort()
        .map((name) => [name, describeTree(`${path}/${name}`)]);
  return [(stats.mode & 0o777).toString(8), content];
}

export const files: Contract = async ({ steps, path: root, see }) => {
  process.umask(0o077);
  fs.mkdirSync(`${root}/dir`, { recursive: true });
  for (const name of ["file", "dir/file"]) fs.writeFileSync(`${root}/${name}`, name);
  fs.symlinkSync("dir", `${root}/link`);
  await using held = await open(`${root}/file`, "a");
  for (const [action, ...names] of steps) {
    const [path = "", to = ""] = names.map((name) => `${root}/${name}`);
    // The simulation has no loops of links, and creates no file through a link.
    if (names[0] === "link" && /^(rename|link|write|append)$/.test(`${action}`)) continue;
    const result = Promise.try(runStep<unknown>, action, {
      write: () => fs.writeFileSync(path, "written", { mode: 0o644 }),
      create: () => fs.writeFileSync(path, "created", { flag: "wx" }),
      append: () => fs.writeFileSync(path, "+", { flag: "a" }),
      appendOpen: () => held.appendFile("more"),
      truncateOpen: () => held.truncate(6),
      read: () => fs.readFileSync(path, "utf8"),
      list: () => fs.readdirSync(path).sort(),
      stat: () => [fs.existsSync(path), fs.statSync(path).isFile()],
      realpath: () => fs.realpathSync(path).replace(root, ""),
      chmod: () => fs.chmodSync(path, 0o750),
      mkdir: () => fs.mkdirSync(path, { mode: 0o755 }),
      mkdirAll: () => fs.mkdirSync(path, { recursive: true })?.replace(root, ""),
      rm: () => fs.rmSync(path),
      rmAll: () => fs.rmSync(path, { recursive: true, force: true }),
      rmdir: () => fs.rmdirSync(path),
      rename: () => fs.renameSync(path, to),
      link: () => fs.linkSync(path, to),
    });
    see(action, names, await result.catch((error) => codeOf(error) ?? Promise.reject(error)));
  }
  see(describeTree(root));
};

/** In both worlds, the runtime's own code verifies. */
export const signatures: Contract = async ({ steps, see }) => {
  const [data, other] = [nodeCrypto.randomBytes(20), nodeCrypto.randomBytes(20)];
  for (const [type] of steps) {
    const { privateKey, publicKey } = nodeCrypto.generateKeyPairSync(type as "ec", {
      namedCurve: "P-256",
    });
    const hash = type === "ec" ? "sha256" : null;
    for (let i = 0; i < 8; i++) {
      const signature = nodeCrypto.sign(hash, data, privateKey);
      see([data, other].map((one) => nodeCrypto.verify(hash, one, publicKey, signature)));
    }
  }
  const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
  const pair = await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
  const signature = await crypto.subtle.sign(algorithm, pair.privateKey, data);
  for (const one of [data, other])
    see(await crypto.subtle.verify(algorithm, pair.publicKey, signature, one));
  const [a, b] = [nodeCrypto.createECDH("prime256v1"), nodeCrypto.createECDH("prime256v1")];
  const [ofA, ofB] = [a.generateKeys(), b.generateKeys()];
  see(ofA.equals(ofB), a.computeSecret(ofB).equals(b.computeSecret(ofA)));
  see(
    /^\w{8}-\w{4}-4\w{3}-[89ab]\w{3}-\w{12}$/.test(crypto.randomUUID()),
    nodeCrypto.randomInt(7, 8),
  );
};

/** Each step is a delay. They must not decrease, or a busy machine would change the order. */
export const timers: Contract = async ({ steps, see }) => {
  for (const [ms] of steps) {
    setTimeout(() => {
      see("timeout", ms);
      clearTimeout(next);
      queueMicrotask(() => see("microtask"));
    }, Number(ms));
    const next = setTimeout(see, Number(ms), "cleared when due");
  }
  const cleared = setTimeout(see, 1, "refreshed when cleared");
  clearTimeout(cleared);
  cleared.refresh();
  await new Promise((resolve) => setTimeout(resolve, 10));
  await new Promise((resolve) => {
    let count = 0;
    const interval = setInterval(() => {
      see("interval", ++count);
      if (count === 3) setTimeout(resolve, 5, clearInterval(interval));
    }, 1);
  });
  const signal = AbortSignal.timeout(1);
  await new Promise((resolve) => setTimeout(resolve, 5));
  see(signal.reason?.name);
};
