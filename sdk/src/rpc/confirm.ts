import { invalid } from '../errors.js';

export function checkIncidentId(id: string, field: string): void {
  if (!/^\d{1,19}$/.test(id)) throw invalid(field, "an incident's id, as in error.incident.id");
}

/** The header with which a call confirms that it should go ahead during an incident. */
export function confirmHeaders(incident: string | undefined): HeadersInit | undefined {
  if (incident === undefined) return undefined;
  checkIncidentId(incident, 'confirmIncident');
  return { 'kindred-confirm-incident': incident };
}
