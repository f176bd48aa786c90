// node:crypto and Web Crypto with randomness from the seed, so that a run repeats byte for byte.
// The keys and signatures are real, but not secret.
import real, { KeyObject } from "node:crypto";
import { current } from "#test/simulation/world/kernel/process.ts";

/** The order of P-256's group. */
const ORDER = 0xffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551n;
export const ED25519_PKCS8_PREFIX = Buffer.from("302e020100300506032b657004220420", "hex");

function randomFill<View extends ArrayBufferView>(view: View): View {
  const { random } = current().process;
  const bytes = new Uint8Array(view.buffer, view.byteOffset, view.byteLength);
  for (let i = 0; i < bytes.length; i++) bytes[i] = random.int32();
  return view;
}

const randomBytes = (count: number) => randomFill(Buffer.alloc(count));
const randomUUID = () =>
  randomBytes(15)
    .toString("hex")
    .replace(/(.{8})(.{4})(.{3})(.{3})/, "$1-$2-4$3-8$4-");
const toInteger = (bytes: Buffer): bigint => BigInt(`0x${bytes.toString("hex")}`);
const toBytes = (value: bigint): Buffer => Buffer.from(value.toString(16).padStart(64, "0"), "hex");

function createECDH(curve = "prime256v1") {
  const ecdh = real.createECDH(curve);
  const secret = toBytes(toInteger(randomBytes(32)) % ORDER);
  ecdh.setPrivateKey(secret);
  return Object.assign(ecdh, { secret, generateKeys: () => ecdh.getPublicKey() });
}

function generateKeyPairSync(type: "ec" | "ed25519") {
  const ecdh = createECDH();
  const point = ecdh.getPublicKey();
  const [x, y] = [point.toString("base64url", 1, 33), point.toString("base64url", 33)];
  const privateKey = real.createPrivateKey(
    type === "ec"
      ? {
          format: "jwk",
          key: { kty: "EC", crv: "P-256", x, y, d: ecdh.secret.toString("base64url") },
        }
      : { format: "der", type: "pkcs8", key: Buffer.concat([ED25519_PKCS8_PREFIX, ecdh.secret]) },
  );
  return { privateKey, publicKey: real.createPublicKey(privateKey as never) };
}

/** By the extended Euclidean algorithm. */
function inverseOf(value: bigint): bigint {
  let [a, b, x, y] = [value, ORDER, 1n, 0n];
  while (b !== 0n) [a, b, x, y] = [b, a % b, y, x - (a / b) * y];
  return (x + ORDER) % ORDER;
}

/** ECDSA's r and s, for P-256 with SHA-256 (FIPS 186-5, section 6.4.1). */
function signEcdsa(data: Uint8Array, key: KeyObject): Buffer[] {
  const nonce = createECDH();
  const r = toInteger(nonce.getPublicKey().subarray(1, 33)) % ORDER;
  const d = toInteger(Buffer.from(key.export({ format: "jwk" }).d ?? "", "base64url"));
  const digest = toInteger(real.hash("sha256", data, "buffer"));
  return [r, (inverseOf(toInteger(nonce.secret)) * (digest + r * d)) % ORDER].map(toBytes);
}

function sign(hash: string | null, data: Uint8Array, key: KeyObject): Buffer {
  if (key.asymmetricKeyType !== "ec") return real.sign(hash, data, key);
  const integers = signEcdsa(data, key).flatMap((bytes) => {
    const digits = [...bytes.subarray(bytes.findIndex((byte) => byte !== 0))];
    if ((digits[0] as number) > 127) digits.unshift(0);
    return [2, digits.length, ...digits];
  });
  return Buffer.from([0x30, integers.length, ...integers]);
}

const SEEDED: Readonly<Record<string | symbol, unknown>> = {
  async generateKey(algorithm: never) {
    const { privateKey, publicKey } = generateKeyPairSync("ec");
    return {
      privateKey: privateKey.toCryptoKey(algorithm, true, ["sign"]),
      publicKey: publicKey.toCryptoKey(algorithm, true, ["verify"]),
    };
  },
  sign: async (_: unknown, key: CryptoKey, data: ArrayBuffer) =>
    Uint8Array.from(Buffer.concat(signEcdsa(new Uint8Array(data), KeyObject.from(key)))).buffer,
};

/** The runtime's thread pool runs these, so other tasks can come first. */
const subtle = new Proxy(real.subtle, {
  get:
    (target, name) =>
    async (...args: { name?: string }[]) => {
      const thread = current();
      if (name === "importKey") Object.assign(args, { 3: true }); // signEcdsa() exports the key
      const call = (args[0]?.name === "ECDSA" && SEEDED[name]) || Reflect.get(target, name);
      const result = await thread.machine.scheduler.waitForNative(call.apply(target, args));
      if (name === "sign" || name === "verify") await thread.sleep(0.1);
      return result;
    },
});

export const webCrypto = { subtle, randomUUID, getRandomValues: randomFill };

export const crypto = {
  ...real,
  ...webCrypto,
  webcrypto: webCrypto,
  randomBytes,
  randomInt: (a: number, b = 0) =>
    Math.min(a, b) + Math.floor(current().process.random.unit() * Math.abs(a - b)),
  createECDH,
  generateKeyPairSync,
  generateKeyPair: undefined, // RSA keys cannot come from a seed
  sign,
  // ws fills one pool of masks for all simulated processes, which would connect their runs.
  randomFillSync: (pool: Buffer) => pool.fill(0x5a),
};
