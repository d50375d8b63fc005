import { BaseSequencer, type TestSpecification } from 'vitest/node';

/** All files share one cluster, so the one that kills its nodes runs last. */
export class OutagesLast extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const rank = (file: TestSpecification) => Number(file.moduleId.endsWith('outages.test.ts'));
    return files.toSorted((a, b) => rank(a) - rank(b));
  }
}
