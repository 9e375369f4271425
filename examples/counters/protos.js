import { fileURLToPath } from "node:url";
import { loadSync } from "@grpc/proto-loader";

const files = ["counters.proto", "snapshot.proto"].map((name) => fileURLToPath(new URL(name, import.meta.url)));
// 64-bit numbers are strings, because a JavaScript number would round them.
const definitions = loadSync(files, { longs: String, defaults: true });

/** @import { ServiceDefinition } from "@grpc/proto-loader" */
export const counters = /** @type {ServiceDefinition} */ (definitions["counters.v1.Counters"]);
export const snapshots = /** @type {ServiceDefinition} */ (definitions["quorate.snapshot.v1.Snapshots"]);
