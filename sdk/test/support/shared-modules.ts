// A worker keeps its modules, so a file that imports `@kindred/sdk/native` would change the SDK for the next files.
import { afterAll, expect } from 'vitest';
import { substitutes } from '../../src/platform.js';

afterAll(() => expect(substitutes, 'add this file to ISOLATED in vitest.config.js').toEqual({}));
