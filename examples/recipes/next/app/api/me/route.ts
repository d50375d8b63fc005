import { guarded } from '../../../kindred';

export const GET = guarded((_request, session) => Response.json(session));
