// A plug-in that stays loaded while a snapshot or a request uses it.
import type { Plugin, PluginFailure, PluginStream, StreamHost } from "#agent/plugin/plugin.ts";

export class SharedPlugin implements Plugin {
  readonly #plugin: Plugin;
  #users = 1;

  constructor(plugin: Plugin) {
    this.#plugin = plugin;
  }

  open(host: StreamHost): PluginStream | PluginFailure {
    return this.#plugin.open(host);
  }

  retain(): void {
    this.#users++;
  }

  release(): void {
    if (--this.#users === 0) this.#plugin.release();
  }
}
