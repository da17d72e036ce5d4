import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

export default defineConfig(js.configs.recommended, {
  files: ["web/**/*.js"],
  extends: [typescript.configs.recommendedTypeChecked],
  languageOptions: { globals: globals.browser, parserOptions: { projectService: true } },
});
