/**
 * A NestJS application with shutdown hooks. With the argument `awaits`, `onModuleDestroy` waits for the worker to
 * stop.
 */

import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";

@Module({})
class App {
  async onModuleDestroy(): Promise<void> {
    if (process.argv[2] === "awaits") await worker.stop();
    console.log("destroyed");
  }
}

(await NestFactory.createApplicationContext(App)).enableShutdownHooks();
const { worker } = await import("../tests/apps/worker.mjs");
