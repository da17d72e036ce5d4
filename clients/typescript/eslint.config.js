import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

/** `npm run lint:example` runs in the root of the repository. */
const EXAMPLE = "examples/*/*.ts";

export default defineConfig(
  { ignores: ["dist", "build"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.nodeBuiltin } },
  {
    files: ["src/**/*.ts", EXAMPLE],
    extends: [typescript.configs.strictTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      "@typescript-eslint/restrict-template-expressions": ["error", { allowNumber: true }],
      // A rest parameter would make the compiler accept the surplus arguments that `checkNoOptions` rejects.
      "prefer-rest-params": "off",
    },
  },
  {
    files: [EXAMPLE],
    languageOptions: {
      parserOptions: { projectService: false, project: "tsconfig.example.json", tsconfigRootDir: import.meta.dirname },
    },
  },
);
