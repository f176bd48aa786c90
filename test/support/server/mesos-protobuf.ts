// Validates JSON against Mesos' own protobuf files, which `test/peers/platforms` extracts from Mesos' jar.
// The check is stricter than Mesos' parser: an unknown field is an error too, because the stub must
// send only messages that a master can send.
import { readFileSync } from "node:fs";
import descriptor from "protobufjs/ext/descriptor/index.js";

interface Field {
  readonly name: string;
  readonly label: string;
  readonly type: string;
  readonly typeName?: string;
}
interface Scope {
  readonly name: string;
  readonly package?: string;
  readonly field?: readonly Field[];
  readonly messageType?: readonly Scope[];
  readonly nestedType?: readonly Scope[];
  readonly enumType?: readonly { name: string; value: readonly { name: string }[] }[];
}

export class MesosProtobuf {
  readonly #messages = new Map<string, readonly Field[]>();
  readonly #enums = new Map<string, readonly string[]>();

  /** `platforms`: the directory that `test/peers/platforms` prints. */
  constructor(platforms: string) {
    const { FileDescriptorSet: set } = descriptor;
    const decoded = set.decode(readFileSync(`${platforms}/mesos.descriptors`));
    const { file } = set.toObject(decoded, { enums: String }) as { file: readonly Scope[] };
    for (const one of file) this.#index(one, `.${one.package}`);
  }

  /** `type`: such as `mesos.v1.master.Event`. One line for each field that does not fit. */
  mistakes(type: string, value: unknown, path = type): string[] {
    const fields = this.#messages.get(`.${type}`);
    if (fields === undefined || typeof value !== "object" || value === null || Array.isArray(value))
      return [`${path} is no ${type}`];
    const given = new Map(Object.entries(value));
    const unknown = [...given.keys()].filter((name) => !fields.some((one) => one.name === name));
    return [
      ...unknown.map((name) => `${path}.${name} is unknown`),
      ...fields.flatMap((field) =>
        this.#ofField(field, given.get(field.name), `${path}.${field.name}`),
      ),
    ];
  }

  #ofField(field: Field, value: unknown, path: string): string[] {
    if (value === undefined) return field.label === "LABEL_REQUIRED" ? [`${path} is missing`] : [];
    if (field.label !== "LABEL_REPEATED") return this.#ofValue(field, value, path);
    // Mesos omits an empty list.
    if (!Array.isArray(value) || value.length === 0) return [`${path} is no list with items`];
    return value.flatMap((item) => this.#ofValue(field, item, path));
  }

  #ofValue({ type, typeName = "" }: Field, value: unknown, path: string): string[] {
    if (type === "TYPE_MESSAGE") return this.mistakes(typeName.slice(1), value, path);
    const scalar = { TYPE_STRING: "string", TYPE_BYTES: "string", TYPE_BOOL: "boolean" }[type];
    const fits =
      type === "TYPE_ENUM"
        ? this.#enums.get(typeName)?.includes(String(value))
        : typeof value === (scalar ?? "number");
    return fits ? [] : [`${path} is no ${typeName || type}`];
  }

  #index(scope: Scope, name: string): void {
    this.#messages.set(name, scope.field ?? []);
    for (const one of scope.enumType ?? [])
      this.#enums.set(
        `${name}.${one.name}`,
        one.value.map((word) => word.name),
      );
    for (const one of scope.messageType ?? scope.nestedType ?? [])
      this.#index(one, `${name}.${one.name}`);
  }
}
