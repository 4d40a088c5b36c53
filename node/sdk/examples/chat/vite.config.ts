import { defineConfig } from "vite";

const backend = `http://127.0.0.1:${process.env.PORT ?? 3000}`;

export default defineConfig({
  define: { APP_PORT: JSON.stringify(process.env.WIBER_APP_PORT ?? "8000") },
  // The package `wiber` comes from the project around this folder, and must use this folder's copies.
  resolve: { dedupe: ["centrifuge", "react"] },
  optimizeDeps: { include: ["wiber/browser", "wiber/react"] },
  server: { proxy: { "/token": backend, "/groups": backend } },
});
