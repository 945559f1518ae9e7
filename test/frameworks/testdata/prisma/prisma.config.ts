import { defineConfig as prismaConfig } from "prisma/config";
import { withoutNativeEngine } from "./engine.cjs";

const defineConfig = (config) => prismaConfig(withoutNativeEngine(config));

{{code 2}}
