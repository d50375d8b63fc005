export const APP = 'https://app.example.test';
export const ISSUER = 'https://login.example.test';
export const GATEWAY = 'https://link.example.test';
export const KINDRED_OIDC = 'https://id.example.test';
